//! Fetches schemas from a registry that implements Confluent's REST API. A record identifies its schema with a zero byte followed
//! by a four-byte id.
//!
//! A running compiler cannot be stopped, so each schema is checked against limits before it is compiled.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use milena_client::security::SecurityError;
use milena_client::security::http::{Endpoint, Place};
use milena_sync::Mutex;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use tokio::sync::{OwnedMutexGuard, Semaphore, oneshot};
use tokio::time::timeout;

use super::Decoded;
use super::avro::Avro;
use super::error::{LoadFailure, SchemaError};
use super::protobuf::Protobuf;

/// Maximum number of cached schemas. The oldest is evicted first.
const SCHEMAS_MAX: usize = 256;
/// Limit on the estimated memory of all cached schemas.
const CACHE_BYTES_MAX: usize = 64 << 20;
const REFERENCES_MAX: usize = 100;
/// Limit on the total size of the registry's responses for one schema and its references.
const DOCUMENTS_BYTES_MAX: usize = 2 << 20;
/// Limit on the commas and semicolons in one schema. It bounds the number of fields, symbols and other elements in the schema.
const SEPARATORS_MAX: usize = 32_000;
/// Estimated memory of one element of a compiled schema, such as a field or an enum symbol.
const ELEMENT_BYTES: usize = 1024;
/// Limit on the length of a type's full name. The compilers copy that name for each member of the type.
const NAME_BYTES_MAX: usize = 512;
/// Maximum length of a cached error message.
const REASON_CHARS_MAX: usize = 300;
/// Maximum number of compiler threads, including threads whose request has already ended.
const COMPILERS_MAX: usize = 2;
/// Maximum number of schemas that are being fetched or compiled.
const LOADS_MAX: usize = 16;
/// How long a request waits for a free compiler and its result.
const COMPILE_TIMEOUT: Duration = Duration::from_secs(20);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a failure is cached, either for one schema or for a registry that does not respond.
const RETRY_AFTER: Duration = Duration::from_secs(10);
/// The compilers recurse for each nesting level of a schema. This limit on brackets bounds the depth, and `COMPILER_STACK_BYTES`
/// is large enough for that depth.
const BRACKETS_MAX: usize = 5000;
const COMPILER_STACK_BYTES: usize = 256 << 20;

/// A schema registry client with a cache of compiled schemas.
#[derive(Debug, Clone)]
pub struct Registry {
    endpoint: Arc<Endpoint>,
    cache: Arc<Mutex<Cache>>,
    /// A load holds the lock that its id selects, so that no schema is compiled twice at the same time.
    loads: [Arc<tokio::sync::Mutex<()>>; LOADS_MAX],
}

type LoadResult = Result<Arc<Schema>, LoadFailure>;

#[derive(Debug, Default)]
struct Cache {
    schemas: HashMap<i32, Entry>,
    timed_out_at: Option<Instant>,
}

#[derive(Debug, Clone)]
struct Entry {
    loaded: LoadResult,
    loaded_at: Instant,
    /// Estimated memory of the schema.
    size_bytes: usize,
}

#[derive(Debug)]
pub(super) enum Schema {
    Avro(Avro),
    Protobuf(Protobuf),
    Json,
}

/// The source text of a schema and of its referenced schemas, keyed by name.
#[derive(Debug)]
pub(super) struct Sources {
    pub(super) main: String,
    pub(super) references: BTreeMap<String, String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Document {
    schema: String,
    schema_type: Option<String>,
    references: Option<Vec<Reference>>,
}

#[derive(Deserialize)]
struct Reference {
    name: String,
    subject: String,
    version: i32,
}

/// Splits `bytes` into the schema id and the payload.
pub(super) fn split_schema_id(bytes: &[u8]) -> Option<(i32, &[u8])> {
    let (id, payload) = bytes.strip_prefix(&[0])?.split_first_chunk()?;
    Some((i32::from_be_bytes(*id), payload)).filter(|(id, _)| *id > 0)
}

/// Rejects a name of `bytes` bytes if it is too long.
pub(super) fn check_name(bytes: usize) -> Result<(), SchemaError> {
    if bytes > NAME_BYTES_MAX {
        return Err(SchemaError::NameTooLong { bytes_max: NAME_BYTES_MAX });
    }
    Ok(())
}

impl Cache {
    fn insert(&mut self, id: i32, entry: Entry) {
        self.schemas.insert(id, entry);
        while self.schemas.len() > SCHEMAS_MAX
            || self.schemas.values().map(|entry| entry.size_bytes).sum::<usize>() > CACHE_BYTES_MAX
        {
            let Some((&oldest, _)) = self.schemas.iter().min_by_key(|(_, entry)| entry.loaded_at) else {
                return;
            };
            self.schemas.remove(&oldest);
        }
    }
}

impl Sources {
    fn texts(&self) -> impl Iterator<Item = &String> {
        self.references.values().chain([&self.main])
    }

    fn brackets(&self) -> usize {
        self.texts().flat_map(|text| text.matches(['{', '[', '<'])).count()
    }

    fn separators(&self) -> usize {
        self.texts().flat_map(|text| text.matches([',', ';'])).count()
    }

    fn estimate_compiled_bytes(&self) -> usize {
        self.texts().map(String::len).sum::<usize>() + (self.brackets() + self.separators()) * ELEMENT_BYTES
    }
}

impl Registry {
    /// Creates a client for the registry at `url`, which may have `user:password@` before the host. Does not connect yet.
    ///
    /// # Errors
    /// Fails if the URL scheme is not http or https. The error omits the URL, because it may contain a password.
    pub fn new(url: &str) -> Result<Self, SecurityError> {
        match Place::new(url, &|_| None) {
            Ok(Place::Server(endpoint)) => {
                Ok(Self { endpoint: Arc::new(endpoint), cache: Arc::default(), loads: Default::default() })
            }
            Ok(Place::File(_)) => {
                Err(SecurityError("a schema registry needs an http or https URL, not a file".to_owned()))
            }
            Err(error) => Err(SecurityError(error.0.replace(url, "the value"))),
        }
    }

    pub(super) async fn decode(
        &self,
        id: i32,
        payload: &[u8],
        bytes_max: usize,
    ) -> Result<Decoded, SchemaError> {
        self.schema(id).await?.decode(payload, bytes_max)
    }

    fn cached(&self, id: i32) -> Option<LoadResult> {
        let entry = self.cache.lock().schemas.get(&id).cloned()?;
        (entry.loaded.is_ok() || entry.loaded_at.elapsed() < RETRY_AFTER).then_some(entry.loaded)
    }

    async fn schema(&self, id: i32) -> LoadResult {
        if let Some(loaded) = self.cached(id) {
            return loaded;
        }
        let loading = self.loads[id.unsigned_abs() as usize % LOADS_MAX].clone().lock_owned().await;
        // The task caches its result even if the request ends first.
        let task = tokio::spawn(self.clone().load_into_cache(id, loading));
        task.await.unwrap_or_else(|error| Err(LoadFailure(error.to_string())))
    }

    async fn load_into_cache(self, id: i32, _loading: OwnedMutexGuard<()>) -> LoadResult {
        if let Some(loaded) = self.cached(id) {
            return loaded;
        }
        let (loaded, size_bytes) = match self.load(id).await {
            Ok((schema, size_bytes)) => (Ok(Arc::new(schema)), size_bytes),
            Err(error) => (Err(LoadFailure(error.to_string().chars().take(REASON_CHARS_MAX).collect())), 0),
        };
        self.cache.lock().insert(id, Entry { loaded: loaded.clone(), loaded_at: Instant::now(), size_bytes });
        loaded
    }

    /// Returns the compiled schema and its estimated memory in bytes.
    async fn load(&self, id: i32) -> Result<(Schema, usize), SchemaError> {
        let mut received_bytes = 0;
        let main = self.document(&format!("schemas/ids/{id}"), &mut received_bytes).await?;
        let (mut pending, mut references) = (main.references.unwrap_or_default(), BTreeMap::new());
        while let Some(Reference { name, subject, version }) = pending.pop() {
            if references.contains_key(&name) {
                continue;
            }
            if references.len() == REFERENCES_MAX {
                return Err(SchemaError::TooManyReferences { max: REFERENCES_MAX });
            }
            let path =
                format!("subjects/{}/versions/{version}", utf8_percent_encode(&subject, NON_ALPHANUMERIC));
            let document = self.document(&path, &mut received_bytes).await?;
            pending.extend(document.references.into_iter().flatten());
            references.insert(name, document.schema);
        }
        let sources = Sources { main: main.schema, references };
        let size_bytes = sources.estimate_compiled_bytes();
        let schema = Schema::compile(main.schema_type.unwrap_or_else(|| "AVRO".to_owned()), sources).await?;
        Ok((schema, size_bytes))
    }

    /// Reads one document of a schema and adds its size to `received_bytes`.
    async fn document(&self, path: &str, received_bytes: &mut usize) -> Result<Document, SchemaError> {
        if self.cache.lock().timed_out_at.is_some_and(|at| at.elapsed() < RETRY_AFTER) {
            return Err(SchemaError::RegistryTimeout);
        }
        let Ok(response) = timeout(REQUEST_TIMEOUT, self.endpoint.get(path)).await else {
            self.cache.lock().timed_out_at = Some(Instant::now());
            return Err(SchemaError::RegistryTimeout);
        };
        let body = response.map_err(|error| SchemaError::Registry { reason: error.reason })?;
        *received_bytes += body.len();
        if *received_bytes > DOCUMENTS_BYTES_MAX {
            return Err(SchemaError::TooLarge { bytes_max: DOCUMENTS_BYTES_MAX });
        }
        serde_json::from_slice(&body).map_err(SchemaError::InvalidResponse)
    }
}

impl Schema {
    pub(super) async fn compile(kind: String, sources: Sources) -> Result<Self, SchemaError> {
        static COMPILERS: Semaphore = Semaphore::const_new(COMPILERS_MAX);
        if sources.brackets() > BRACKETS_MAX {
            return Err(SchemaError::TooManyBrackets { max: BRACKETS_MAX });
        }
        if sources.separators() > SEPARATORS_MAX {
            return Err(SchemaError::TooManySeparators { max: SEPARATORS_MAX });
        }
        let compile = move || match kind.as_str() {
            "AVRO" => Avro::compile(&sources).map(Self::Avro),
            "PROTOBUF" => Protobuf::compile(sources).map(Self::Protobuf),
            "JSON" => Ok(Self::Json),
            other => Err(SchemaError::UnknownType { kind: other.to_owned() }),
        };
        let run = async move {
            let permit = COMPILERS.acquire().await.expect("the semaphore is never closed");
            let (done, compiled) = oneshot::channel::<Result<Self, SchemaError>>();
            let work = move || {
                let _permit = permit;
                drop(done.send(compile()));
            };
            let thread =
                std::thread::Builder::new().name("schema".to_owned()).stack_size(COMPILER_STACK_BYTES);
            thread.spawn(work)?;
            compiled.await.unwrap_or(Err(SchemaError::CompilerPanic))
        };
        timeout(COMPILE_TIMEOUT, run).await.unwrap_or(Err(SchemaError::CompileTimeout))
    }

    pub(super) fn decode(&self, payload: &[u8], bytes_max: usize) -> Result<Decoded, SchemaError> {
        Ok(match self {
            Self::Avro(schema) => ("avro", schema.decode(payload, bytes_max)?),
            Self::Protobuf(schema) => ("protobuf", schema.decode(payload, bytes_max)?),
            Self::Json => ("json", String::from_utf8_lossy(payload).into_owned()),
        })
    }
}
