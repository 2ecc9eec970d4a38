//! Errors from loading a schema and from decoding a record with it. In the messages, "it" is the schema.

/// Why a record cannot be decoded with its schema.
#[derive(Debug, thiserror::Error)]
pub(super) enum SchemaError {
    #[error("the registry does not respond")]
    RegistryTimeout,
    #[error("{reason}")]
    Registry { reason: String },
    #[error("the registry's response is not a schema: {0}")]
    InvalidResponse(serde_json::Error),
    #[error("it refers to more than {max} other schemas")]
    TooManyReferences { max: usize },
    #[error("it is larger than {bytes_max} bytes with its references")]
    TooLarge { bytes_max: usize },
    #[error("it has more than {max} brackets")]
    TooManyBrackets { max: usize },
    #[error("it has more than {max} commas and semicolons")]
    TooManySeparators { max: usize },
    #[error("its nested records have more than {max} fields")]
    TooManyFields { max: usize },
    #[error("it has a name longer than {bytes_max} bytes")]
    NameTooLong { bytes_max: usize },
    #[error("its types are nested too deep")]
    TooDeep,
    #[error("it refers to the array or map {name} by name")]
    ContainerReference { name: String },
    #[error("the type {kind} is unknown")]
    UnknownType { kind: String },
    #[error("the schema is empty")]
    Empty,
    #[error("it cannot be compiled")]
    CompilerPanic,
    #[error("it was not compiled in time")]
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

/// A failed load in the cache. It holds only a truncated message, because a compiler error can contain the whole schema.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{0}")]
pub(super) struct LoadFailure(pub(super) String);
