//! The errors of the admin client, and advice on each.

use std::fmt::Display;

use crate::ClientError;
use wire::ErrorCode;

/// The outcome of a call.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why a call failed. It serializes as its text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// Neither a bootstrap server nor a known broker responds.
    #[error("no broker responds: {0}")]
    NoBroker(String),
    /// One broker does not respond.
    #[error("{0}")]
    Unreached(String),
    /// The cluster refused, with this code and message.
    #[error("{1} ({0})")]
    Refused(ErrorCode, String),
    /// The arguments, the settings or the records are wrong.
    #[error("{0}")]
    Invalid(String),
}

/// Turns the error code and message of a response into a result.
pub fn check(code: ErrorCode, message: Option<&str>) -> Result<()> {
    match message.filter(|message| !message.is_empty()) {
        _ if code.is_none() => Ok(()),
        Some(message) => Err(Error::Refused(code, message.trim_end_matches('.').into())),
        None => Err(code.into()),
    }
}

impl From<ErrorCode> for Error {
    fn from(code: ErrorCode) -> Error {
        use ErrorCode as Code;
        let message = match code {
            Code::UnknownTopicOrPartition => "there is no such topic or partition",
            Code::GroupIdNotFound => "there is no such group",
            Code::LeaderNotAvailable => "the partition has no leader",
            Code::NonEmptyGroup | Code::UnknownMemberId => "the group has members",
            Code::OffsetOutOfRange => "the log does not have this offset",
            Code::KafkaStorageError => "the disk is full or has failed",
            Code::NotEnoughReplicas => "too few replicas are in sync",
            Code::RequestTimedOut => "the cluster did not finish in time",
            _ => "the cluster refused",
        };
        Error::Refused(code, message.into())
    }
}

impl serde::Serialize for Error {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl Error {
    /// The error of an item that a response lacks.
    pub fn left_out() -> Error {
        Error::Unreached("the broker left it out of its response".into())
    }

    /// The error of a connection to `address`.
    pub fn of_client(address: &str, error: ClientError) -> Error {
        match error {
            ClientError::Login(why) => Error::Refused(ErrorCode::SaslAuthenticationFailed, why),
            ClientError::Version { key, .. } => {
                let api = wire::apis::lookup(key).map_or("this request", |api| api.name);
                let why = format!("{address} does not serve {api}");
                Error::Refused(ErrorCode::UnsupportedVersion, why)
            }
            ClientError::Io(error) => Error::Unreached(format!("{address}: {error}")),
            ClientError::Length(_) => {
                Error::Unreached(format!("{address} speaks TLS, or not Kafka's protocol"))
            }
            error => Error::Unreached(format!("{address}: {error}")),
        }
    }

    /// The same error with the name of its subject in front.
    #[must_use]
    pub fn of(mut self, subject: impl Display) -> Error {
        if let Error::Unreached(text) | Error::Refused(_, text) | Error::Invalid(text) = &mut self {
            *text = format!("{subject}: {text}");
        }
        self
    }

    /// Kafka's code, if the cluster refused.
    pub fn code(&self) -> Option<ErrorCode> {
        if let Error::Refused(code, _) = self { Some(*code) } else { None }
    }

    /// Whether another attempt may succeed. Unlike in Kafka, an unknown topic is final.
    pub fn is_retriable(&self) -> bool {
        match self {
            Error::Refused(ErrorCode::UnknownTopicOrPartition, _) => false,
            Error::Refused(code, _) => code.is_retriable(),
            other => matches!(other, Error::Unreached(_)),
        }
    }

    /// The next step for a user of the command line.
    pub fn advice(&self) -> Option<&'static str> {
        use ErrorCode as Code;
        let code = match self {
            Error::NoBroker(_) => {
                return Some(
                    "Name a running broker with -b HOST:PORT. A listener with TLS or SASL also needs \
                 --command-config FILE.",
                );
            }
            Error::Unreached(_) => {
                return Some(
                    "Run `ringbolt cluster status`. This machine must reach each broker's \
                 advertised.listeners.",
                );
            }
            other => other.code()?,
        };
        Some(match code {
            Code::UnknownTopicOrPartition => "`ringbolt topic list` shows the topics.",
            Code::GroupIdNotFound => "`ringbolt group list` shows the groups.",
            Code::NonEmptyGroup | Code::UnknownMemberId => {
                "Stop its consumers first. `ringbolt group describe` shows them."
            }
            Code::OffsetOutOfRange => "`ringbolt topic describe` shows the offsets.",
            Code::KafkaStorageError => {
                "Run `ringbolt cluster status`, and see `ringbolt help incidents`."
            }
            Code::MessageTooLarge => "Raise max.message.bytes with `ringbolt config set --topic`.",
            Code::SecurityDisabled => "Set authorizer.class.name on every node.",
            Code::SaslAuthenticationFailed => {
                "Check sasl.mechanism and sasl.jaas.config in the file of --command-config."
            }
            _ if code.name().ends_with("AUTHORIZATION_FAILED") => {
                "Log in as another user with --command-config, or have this one allowed with \
                 `ringbolt acl add`."
            }
            _ if code.is_retriable() => "`ringbolt cluster status` shows what is wrong.",
            _ => return None,
        })
    }
}
