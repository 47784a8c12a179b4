//! Middleware Components, and the pipelines that a Configuration makes of them.
//!
//! Dapr skips a handler that it cannot find. A handler may be the only check of a token, so here a
//! missing handler makes the resources unusable, unless `--ignore-middleware` names the handler.

use std::sync::Arc;

use super::Resources;
use crate::configuration::PipelineHandler;
use crate::document::{ComponentSpec, EnvVars, ResourceDocument};
use crate::middleware::{HttpMiddleware, HttpPipeline, MiddlewareSettings, TYPES};
use crate::secrets::SecretStores;
use crate::{Error, IgnoredResource, ResourceReader};

/// Whether the Component is middleware that a node runs.
pub(super) fn is_middleware(document: &ResourceDocument) -> bool {
    document
        .spec_type()
        .is_some_and(|kind| TYPES.contains(&kind))
}

/// Parses a middleware Component. If its settings are unchanged from `previous`, reuses the
/// existing instance with its rate counters or cached keys.
pub(super) fn parse_middleware(
    document: ResourceDocument,
    env: EnvVars,
    secrets: &SecretStores,
    previous: Option<&Resources>,
) -> Result<Arc<HttpMiddleware>, String> {
    let existing = previous.and_then(|previous| previous.middleware.get(&document.metadata.name));
    let secret_store = document.secret_store().map(str::to_owned);
    let spec: ComponentSpec = document.spec()?;

    let mut settings = MiddlewareSettings(Vec::new());
    for item in spec.settings() {
        let text = match item.value.secret() {
            Some(reference) => secrets.find(secret_store.as_deref(), reference, env)?,
            None => item.value.text(env)?.unwrap_or_default(),
        };
        settings.0.push((item.name.clone(), text));
    }

    match existing.filter(|existing| existing.kind == spec.kind && existing.settings == settings) {
        Some(existing) => Ok(existing.clone()),
        None => HttpMiddleware::new(spec.kind, settings).map(Arc::new),
    }
}

impl Resources {
    /// Builds the pipelines for the API and for the app.
    pub(super) fn build_pipelines(
        &mut self,
        reader: ResourceReader<'_>,
        complaints: &[IgnoredResource],
    ) -> Result<(), Error> {
        let ignored = reader.ignored_middleware;
        let parts = [
            ("httpPipeline", &self.configuration.api_pipeline),
            ("appHttpPipeline", &self.configuration.app_pipeline),
        ];

        let mut pipelines = [HttpPipeline::default(), HttpPipeline::default()];
        for ((part, spec), pipeline) in parts.into_iter().zip(&mut pipelines) {
            for handler in &spec.handlers {
                let name = &handler.name;
                if ignored.contains(name) || ignored.contains(&handler.kind) {
                    self.warnings.push(format!(
                        "--ignore-middleware: {name} in spec.{part} checks and changes nothing"
                    ));
                    continue;
                }

                let middleware = match part {
                    "appHttpPipeline" if reader.app_speaks_grpc => {
                        Err("the app speaks gRPC".to_owned())
                    }
                    _ => self.find_middleware(handler, complaints),
                };
                let middleware = middleware.map_err(|reason| {
                    let remedy = format!("`--ignore-middleware {name}` starts the node without it");
                    Error::WithoutEffect(format!(
                        "the middleware {name:?} in spec.{part} cannot run: {reason}; {remedy}"
                    ))
                })?;
                pipeline.0.push(middleware);
            }
        }

        let is_named = |name: &str| {
            parts
                .iter()
                .flat_map(|(_, spec)| &spec.handlers)
                .any(|handler| handler.name == name)
        };
        let unused = self
            .middleware
            .keys()
            .filter(|name| !is_named(name.as_str()));
        self.warnings.extend(
            unused.map(|name| format!("no pipeline of --config names the middleware {name}")),
        );

        let [api, app] = pipelines;
        if api.requires_token() {
            self.warnings.push(
                "spec.httpPipeline does not guard the gRPC API, which asks for no bearer token: \
                 set DAPR_API_TOKEN, or limit it by spec.api"
                    .to_owned(),
            );
        }
        (self.api_pipeline, self.app_pipeline) = (api, app);
        Ok(())
    }

    /// Finds the Component of a handler, or explains why there is none.
    fn find_middleware(
        &self,
        handler: &PipelineHandler,
        complaints: &[IgnoredResource],
    ) -> Result<Arc<HttpMiddleware>, String> {
        let PipelineHandler { name, kind, .. } = handler;
        if !TYPES.iter().any(|known| known.eq_ignore_ascii_case(kind)) {
            return Err(format!(
                "its type is {kind:?}, and only {} are supported",
                TYPES.join(", ")
            ));
        }

        if let Some(middleware) = self.middleware.get(name) {
            let has_same_type = middleware.kind.eq_ignore_ascii_case(kind);
            return if has_same_type {
                Ok(middleware.clone())
            } else {
                Err(format!("its Component has the type {}", middleware.kind))
            };
        }

        // A document that cannot be read has no name, so it may be the Component.
        let complaint = |resource_name: &str| {
            complaints
                .iter()
                .find(|complaint| complaint.name == resource_name)
        };
        Err(match (complaint(name), complaint("")) {
            (Some(exact), _) => format!("its Component is not used: {}", exact.summary()),
            (None, Some(other)) => format!(
                "it has no Component, and {} is broken",
                other.path.display()
            ),
            (None, None) => "no Component of this name and type is meant for this app".to_owned(),
        })
    }
}
