//! Makes `openapi.json` from the types. This is a test, so that a build of the product does not
//! compile utoipa.

use utoipa::openapi::extensions::ExtensionsBuilder;
use utoipa::openapi::path::{OperationBuilder, Parameter, ParameterIn};
use utoipa::openapi::request_body::RequestBodyBuilder;
use utoipa::openapi::security::{
    ApiKey, ApiKeyValue, Http, HttpAuthScheme, SecurityRequirement, SecurityScheme,
};
use utoipa::openapi::{
    ComponentsBuilder, Content, Info, KnownFormat, ObjectBuilder, OneOfBuilder, OpenApiBuilder,
    Paths, Ref, RefOr, Required, Response, ResponseBuilder, Schema, SchemaFormat, Type,
};
use utoipa::{IntoParams, PartialSchema, ToSchema};

use super::*;
use crate::body::{BINARY, ErrorAnswerBody, IngressErrorAnswer, JSON, JSON_LINES};

const ABOUT: &str = "Each node answers for the whole cluster. An unknown parameter gets 400. To \
                     get the next page of a list, send `next` as `after`. Times are in RFC 3339. \
                     `x-right` says whose token an operation needs, if the cluster asks for \
                     tokens: `change` that of an operator, `read` also that of a reader, \
                     `member` also that of an app.";

const ERRORS: [(u16, &str); 12] = [
    (400, "A parameter or the body is not valid."),
    (401, "The token is missing or wrong."),
    (403, "The caller may not do this."),
    (404, "What the request names does not exist."),
    (408, "The body came too slowly."),
    (409, "The state of the cluster does not allow this."),
    (410, "The call has run before, and its answer was not kept."),
    (422, "Another call has used this idempotency key."),
    (429, "The caller has sent too many requests."),
    (500, "The node has failed."),
    (502, "The app has failed, or cannot be reached."),
    (503, "The same request may succeed later."),
];

type MediaTypes = Vec<(&'static str, RefOr<Schema>)>;

/// A format of bodies in the description.
pub trait DescribedFormat {
    const STATUSES: &[(u16, &str)] = &[(200, "Done.")];

    fn media(description: &mut ApiDescription) -> MediaTypes;
}

impl DescribedFormat for NoBody {
    const STATUSES: &[(u16, &str)] = &[(204, "Done.")];

    fn media(_: &mut ApiDescription) -> MediaTypes {
        Vec::new()
    }
}

impl DescribedFormat for Binary {
    fn media(_: &mut ApiDescription) -> MediaTypes {
        let format = SchemaFormat::KnownFormat(KnownFormat::Binary);
        vec![(
            BINARY,
            ObjectBuilder::new()
                .schema_type(Type::String)
                .format(Some(format))
                .into(),
        )]
    }
}

impl DescribedFormat for Utf8Text {
    fn media(description: &mut ApiDescription) -> MediaTypes {
        Binary::media(description)
    }
}

impl<T: ToSchema> DescribedFormat for Json<T> {
    fn media(description: &mut ApiDescription) -> MediaTypes {
        vec![(JSON, description.schema::<T>())]
    }
}

impl<T: ToSchema> DescribedFormat for JsonLike<T> {
    fn media(description: &mut ApiDescription) -> MediaTypes {
        Json::<T>::media(description)
    }
}

impl<T: ToSchema> DescribedFormat for JsonOr202<T> {
    const STATUSES: &[(u16, &str)] = &[(200, "Done."), (202, "The work goes on.")];

    fn media(description: &mut ApiDescription) -> MediaTypes {
        Json::<T>::media(description)
    }
}

impl DescribedFormat for StateResponse {
    fn media(description: &mut ApiDescription) -> MediaTypes {
        vec![
            (JSON, description.schema::<StateListing>()),
            (JSON_LINES, Value::schema()),
        ]
    }
}

#[derive(Default)]
pub struct ApiDescription {
    paths: Paths,
    schemas: Vec<(String, RefOr<Schema>)>,
}

impl ApiDescription {
    pub fn add<R>(&mut self, tag: &str)
    where
        R: AdminRequest<BodyFormat: DescribedFormat, ResponseFormat: DescribedFormat>
            + IntoParams
            + ToSchema,
    {
        let route = R::ROUTE;
        R::schemas(&mut self.schemas);
        let text = serde_json::to_value(R::schema()).unwrap()["description"]
            .as_str()
            .unwrap()
            .replace('\n', " ");
        let right = format!("{:?}", route.right()).to_lowercase();
        let mut operation = OperationBuilder::new()
            .tag(tag)
            .operation_id(Some(R::name()))
            .summary(text.split('.').next())
            .description(text.split_once(". ").map(|(_, rest)| rest))
            .extensions(Some(ExtensionsBuilder::new().add("x-right", right).build()));
        for parameter in R::into_params(|| None) {
            operation = operation.parameter(with_rules(parameter, route));
        }
        if let Some((media, schema)) = R::BodyFormat::media(self).pop() {
            let body = RequestBodyBuilder::new().content(media, Content::new(Some(schema)));
            operation = operation.request_body(Some(body.required(Some(Required::True)).build()));
        }
        for (status, text) in R::ResponseFormat::STATUSES {
            operation = operation.response(
                status.to_string(),
                response(text, R::ResponseFormat::media(self)),
            );
        }
        for (status, text) in ERRORS {
            let error: RefOr<Response> = match status {
                408 if !R::BodyFormat::HAS_BODY => continue,
                410 | 422 | 502 if route != AdminRoute::CallActor => continue,
                _ if route == AdminRoute::SetEnvironment => {
                    let both = OneOfBuilder::new()
                        .item(self.schema::<ErrorAnswerBody>())
                        .item(self.schema::<IngressErrorAnswer>());
                    error(status, text, both.into()).into()
                }
                _ => Ref::from_response_name(format!("Error{status}")).into(),
            };
            operation = operation.response(status.to_string(), error);
        }
        let method = serde_json::from_value(route.method().as_str().to_lowercase().into()).unwrap();
        self.paths.add_path_operation(
            format!("{BASE_PATH}{}", route.path()),
            vec![method],
            operation,
        );
    }

    /// A reference for a struct. A number, or any JSON, stands in place.
    fn schema<T: ToSchema>(&mut self) -> RefOr<Schema> {
        if matches!(T::schema(), RefOr::T(Schema::Object(object)) if object.properties.is_empty()) {
            return T::schema();
        }
        T::schemas(&mut self.schemas);
        self.schemas.push((T::name().into(), T::schema()));
        Ref::from_schema_name(T::name()).into()
    }

    fn into_json(mut self) -> String {
        let body = self.schema::<ErrorAnswerBody>();
        let errors = ERRORS
            .map(|(status, text)| (format!("Error{status}"), error(status, text, body.clone())));
        let components = ComponentsBuilder::new()
            .schemas_from_iter(self.schemas)
            .responses_from_iter(errors)
            .security_scheme(
                "bearer",
                SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer)),
            )
            .security_scheme(
                "basic",
                SecurityScheme::Http(Http::new(HttpAuthScheme::Basic)),
            )
            .security_scheme(
                "apiToken",
                SecurityScheme::ApiKey(ApiKey::Header(ApiKeyValue::new("dapr-api-token"))),
            );
        let tokens =
            ["bearer", "basic", "apiToken"].map(|name| SecurityRequirement::new(name, [""; 0]));
        let mut info = Info::new("Callboard cluster API", "1");
        info.description = Some(ABOUT.to_owned());
        let document = OpenApiBuilder::new()
            .info(info)
            .paths(self.paths)
            .components(Some(components.build()))
            .security(Some(
                tokens.into_iter().chain([SecurityRequirement::default()]),
            ));
        // The comments are written for Rust.
        document
            .build()
            .to_pretty_json()
            .unwrap()
            .replace("`None`", "`null`")
            .replace("[`", "`")
            .replace("`]", "`")
            + "\n"
    }
}

/// Adds what the table says about a parameter.
fn with_rules(mut parameter: Parameter, route: AdminRoute) -> Parameter {
    if route
        .path()
        .split('/')
        .any(|part| placeholder(part) == Some(&parameter.name))
    {
        parameter.parameter_in = ParameterIn::Path;
    }
    if (parameter.required == Required::True || route.rules().refuses_empty)
        && let Some(RefOr::T(Schema::Object(text))) = &mut parameter.schema
        && text.schema_type == Type::String.into()
    {
        text.min_length = Some(1);
    }
    parameter
}

/// Generated clients read the first media type, so the usual one comes first.
fn error(status: u16, text: &str, json: RefOr<Schema>) -> Response {
    let plain = ("text/plain", String::schema());
    let media = match status {
        400 | 404 => vec![(JSON, json), plain],
        401 | 403 | 429 => vec![plain, (JSON, json)],
        _ => vec![(JSON, json)],
    };
    response(text, media)
}

fn response(text: &str, media: MediaTypes) -> Response {
    let mut response = ResponseBuilder::new().description(text);
    for (name, schema) in media {
        response = response.content(name, Content::new(Some(schema)));
    }
    response.build()
}

#[test]
fn the_description_is_that_of_the_types() {
    let mut description = ApiDescription::default();
    describe(&mut description);
    let made = description.into_json();
    if std::env::var_os("UPDATE_OPENAPI").is_some() {
        std::fs::write(concat!(env!("CARGO_MANIFEST_DIR"), "/openapi.json"), made).unwrap();
    } else {
        assert!(
            made == crate::OPENAPI,
            "openapi.json is old: run `UPDATE_OPENAPI=1 cargo test -p callboard-admin`"
        );
    }
}
