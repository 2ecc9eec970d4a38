//! Errors from loading a schema and from decoding a record with that schema.

/// Why a record cannot be decoded with its schema.
#[derive(Debug, thiserror::Error)]
pub(super) enum SchemaError {
    #[error("the registry does not respond")]
    RegistryTimeout,
    #[error("{reason}")]
    Registry { reason: String },
    #[error("the registry's response is not a schema: {0}")]
    InvalidResponse(serde_json::Error),
    #[error("the schema refers to more than {max} other schemas")]
    TooManyReferences { max: usize },
    #[error("the schema is larger than {bytes_max} bytes with its references")]
    TooLarge { bytes_max: usize },
    #[error("the schema has more than {max} brackets")]
    TooManyBrackets { max: usize },
    #[error("the schema has more than {max} commas and semicolons")]
    TooManySeparators { max: usize },
    #[error("the schema's nested records have more than {max} fields")]
    TooManyFields { max: usize },
    #[error("the schema has a name longer than {bytes_max} bytes")]
    NameTooLong { bytes_max: usize },
    #[error("the schema's types are nested too deep")]
    TooDeep,
    #[error("the schema refers to the array or map {name} by name")]
    ContainerReference { name: String },
    #[error("the record {name} always contains itself")]
    ContainsItself { name: String },
    #[error("the type {kind} is unknown")]
    UnknownType { kind: String },
    #[error("the schema is empty")]
    Empty,
    #[error("the schema cannot be compiled")]
    CompilerPanic,
    #[error("the schema was not compiled in time")]
    CompileTimeout,
    #[error("the record's message type is not in the schema")]
    UnknownMessageType,
    #[error(transparent)]
    Load(#[from] LoadFailure),
    #[error(transparent)]
    Spawn(#[from] std::io::Error),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error(transparent)]
    Avro(#[from] serde_avro_fast::schema::SchemaError),
    #[error(transparent)]
    Protobuf(#[from] protox::Error),
    #[error(transparent)]
    ProtobufRecord(#[from] prost_reflect::prost::DecodeError),
}

/// The cached error of a schema that failed to load. The message is truncated, because a compiler error can contain the whole
/// schema.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{0}")]
pub(super) struct LoadFailure(pub(super) String);
