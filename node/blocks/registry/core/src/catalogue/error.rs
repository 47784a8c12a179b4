//! The errors of the catalogue API, with the codes and texts that clients of Alibaba's Serverless
//! App Engine (SAE) know.

use http::StatusCode;

/// The number of characters to which a value is truncated in a message.
const MAX_VALUE_CHARS: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CatalogueError {
    /// The application has no such service, or the service has no contract and no instance.
    MetadataNotFound(String),
    ApplicationNotFound,
    /// The parameter does not allow this value.
    InvalidValue(String),
    EmptyParameter(&'static str),
    MissingParameter(&'static str),
    /// The value is not a valid number or boolean.
    InvalidFormat,
    InvalidParameter {
        name: &'static str,
        reason: &'static str,
    },
    ApiNotFound,
    UnsupportedMethod,
    /// The registry is temporarily unavailable. Only the node raises this.
    Upgrading,
    /// Accounts are on, and the request has no valid token and no known access key.
    UnknownAccessKey,
    WrongSignature,
    SignatureExpired,
    /// The roles of the account do not allow it.
    NoPermission,
}

impl CatalogueError {
    pub const fn status(&self) -> StatusCode {
        match self {
            Self::MetadataNotFound(_)
            | Self::ApplicationNotFound
            | Self::InvalidValue(_)
            | Self::EmptyParameter(_)
            | Self::MissingParameter(_)
            | Self::InvalidFormat
            | Self::InvalidParameter { .. }
            | Self::WrongSignature
            | Self::SignatureExpired
            | Self::Upgrading => StatusCode::BAD_REQUEST,
            Self::ApiNotFound | Self::UnknownAccessKey => StatusCode::NOT_FOUND,
            Self::NoPermission => StatusCode::FORBIDDEN,
            Self::UnsupportedMethod => StatusCode::METHOD_NOT_ALLOWED,
        }
    }

    pub fn code(&self) -> String {
        let code = match self {
            Self::MetadataNotFound(_) => "Micro.Service.MetaData.NotFound",
            Self::ApplicationNotFound => "InvalidApplication.NotFound",
            Self::InvalidValue(_) => "InvalidParameter.Obviously",
            Self::EmptyParameter(_) => "InvalidParameter.NotEmpty",
            Self::MissingParameter(name) => return format!("Missing{name}"),
            Self::InvalidFormat => "InvalidParameter.Format",
            Self::InvalidParameter { .. } => "InvalidParameter.WithMessage",
            Self::ApiNotFound => "InvalidApi.NotFound",
            Self::UnsupportedMethod => "UnsupportedHTTPMethod",
            Self::Upgrading => "System.Upgrading",
            Self::UnknownAccessKey => "InvalidAccessKeyId.NotFound",
            Self::WrongSignature => "SignatureDoesNotMatch",
            Self::SignatureExpired => "InvalidTimeStamp.Expired",
            Self::NoPermission => "NoPermission",
        };
        code.to_owned()
    }

    pub fn message(&self) -> String {
        let truncate = |value: &String| value.chars().take(MAX_VALUE_CHARS).collect::<String>();
        let message = match self {
            Self::MetadataNotFound(name) => {
                return format!(
                    "The micro service metadata not found {{{}}}.",
                    truncate(name)
                );
            }
            Self::InvalidValue(value) => {
                return format!(
                    "The specified parameter is invalid {{{}}}.",
                    truncate(value)
                );
            }
            Self::EmptyParameter(name) => return format!("You must specify the parameter {name}."),
            Self::MissingParameter(name) => return format!("{name} is mandatory for this action."),
            Self::InvalidParameter { name, reason } => {
                return format!("The parameter is invalid {{{name}}}: {reason}");
            }
            Self::ApplicationNotFound => "The current application does not exist.",
            Self::InvalidFormat => "Specified parameter format is not valid.",
            Self::ApiNotFound => "Specified api is not found, please check your url and method.",
            Self::UnsupportedMethod => "This http method is not supported.",
            Self::Upgrading => "The system is being upgraded. Please try again later.",
            Self::UnknownAccessKey => "Specified access key is not found.",
            Self::WrongSignature => {
                // The older SDKs split this text at a colon, and fail without one.
                "Specified signature does not match our calculation. Algorithms: \
                 ACS3-HMAC-SHA256, HMAC-SHA1."
            }
            Self::SignatureExpired => "Specified time stamp or date value is expired.",
            Self::NoPermission => "You are not authorized to perform this operation.",
        };
        message.to_owned()
    }
}
