//! Console sessions. The console stores no users: it authenticates to the brokers with the user's password or access token. It
//! re-authenticates every minute and when the stored password changes. If authentication is off, all requests share one anonymous
//! session.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use axum::http::header::{AUTHORIZATION, COOKIE};
use axum::http::{HeaderMap, StatusCode};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use milena_client::security::scram::Hash;
use milena_client::security::{Login, Mechanism, fingerprint};
use milena_client::{Admin, Options, Security, address};
use milena_protocol::{Bytes, Uuid};
use milena_sync::Mutex;

use crate::failure::Failure;
use crate::{CLIENT_ID, Console};

/// Maximum number of sessions. The session that has been idle longest is evicted first.
const SESSIONS_MAX: usize = 256;
/// Time without a request after which a session ends.
const IDLE_MAX: Duration = Duration::from_secs(8 * 3600);
/// Time after which a session must re-authenticate to the brokers.
const REAUTHENTICATION_INTERVAL: Duration = Duration::from_secs(60);
/// Kept short, so that a page does not wait long for a broker that is down.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The credentials that a console user presents.
#[derive(Clone)]
pub(crate) enum Credentials {
    Password { user: String, password: String },
    AccessToken(String),
}

#[derive(Clone)]
pub(crate) struct Session {
    /// `None` for the anonymous user.
    pub(crate) user: Option<String>,
    pub(crate) admin: Arc<Admin>,
    /// The CSRF token that forms include.
    pub(crate) token: String,
    credentials: Option<Credentials>,
    /// The state of the password at the time of authentication, used to detect a change.
    password_state: PasswordState,
    trusted_until: Instant,
    used_at: Instant,
}

#[derive(Clone, Default, PartialEq, Eq)]
struct PasswordState {
    scram_stored_keys: [Option<Bytes>; 2],
    is_valid_for_plain: bool,
}

#[derive(Clone, PartialEq, Eq, Hash)]
enum SessionKey {
    Anonymous,
    Cookie(String),
    /// The hash of an `Authorization` header.
    Header(String),
}

#[derive(Default)]
pub(crate) struct Sessions(Mutex<HashMap<SessionKey, Session>>);

impl Sessions {
    /// Returns the session identified by the request's cookie or `Authorization` header.
    pub(crate) async fn find(&self, console: &Console, headers: &HeaderMap) -> Result<Session, Failure> {
        let by_cookie = cookie(console, headers).filter(|key| self.0.lock().contains_key(key));
        let (key, credentials) = match by_cookie {
            _ if console.view.mechanisms().is_none() => (SessionKey::Anonymous, None),
            Some(key) => (key, None),
            None => authorization(headers)
                .map(|(key, credentials)| (key, Some(credentials)))
                .ok_or_else(login_required)?,
        };
        let Some(cached) = self.touch(&key) else {
            return Ok(self.insert(key, Session::open(console, credentials).await?));
        };
        if Instant::now() < cached.trusted_until
            && cached.password_state == password_state(console, cached.credentials.as_ref())
        {
            return Ok(cached);
        }
        let renewed = Session::open(console, cached.credentials).await;
        let mut sessions = self.0.lock();
        if renewed.as_ref().is_err_and(|failure| failure.status == StatusCode::UNAUTHORIZED) {
            sessions.remove(&key);
        }
        let session = sessions.get_mut(&key).ok_or_else(login_required)?;
        *session = Session { token: cached.token, ..renewed? };
        Ok(session.clone())
    }

    /// Authenticates, starts a session, and returns its cookie as `name=value`.
    pub(crate) async fn begin(&self, console: &Console, credentials: Credentials) -> Result<String, Failure> {
        let id = secret();
        self.insert(SessionKey::Cookie(id.clone()), Session::open(console, Some(credentials)).await?);
        Ok(format!("{}={id}", cookie_name(console)))
    }

    pub(crate) fn end(&self, console: &Console, headers: &HeaderMap) {
        cookie(console, headers).and_then(|key| self.0.lock().remove(&key));
    }

    fn touch(&self, key: &SessionKey) -> Option<Session> {
        let mut sessions = self.0.lock();
        sessions.retain(|_, session| session.used_at.elapsed() < IDLE_MAX);
        let session = sessions.get_mut(key)?;
        session.used_at = Instant::now();
        Some(session.clone())
    }

    fn insert(&self, key: SessionKey, session: Session) -> Session {
        let mut sessions = self.0.lock();
        if sessions.len() >= SESSIONS_MAX {
            let oldest =
                sessions.iter().min_by_key(|(_, session)| session.used_at).map(|(key, _)| key.clone());
            oldest.and_then(|key| sessions.remove(&key));
        }
        sessions.entry(key).or_insert(session).clone()
    }
}

impl Session {
    async fn open(console: &Console, credentials: Option<Credentials>) -> Result<Self, Failure> {
        let (mut lifetime, password_state) =
            (REAUTHENTICATION_INTERVAL, password_state(console, credentials.as_ref()));
        let (user, admin) = match (&credentials, console.view.mechanisms()) {
            (None, None) => (None, client(console, None)?),
            (None, Some(_)) => return Err(login_required()),
            (Some(_), None) => return Err(Failure::bad_request("This cluster does not require a login.")),
            (Some(Credentials::Password { user, password }), Some(offered)) => {
                let login = |mechanism| Login::new(mechanism, user.clone(), password.clone());
                let logins = mechanisms(console, user, offered).into_iter().map(login).collect();
                (Some(user.clone()), authenticate(console, logins).await?)
            }
            (Some(Credentials::AccessToken(token)), Some(_)) => {
                let admin = authenticate(console, vec![Login::by_access_token(token.clone())]).await?;
                let token = console.view.check_token(token).ok_or_else(login_required)?;
                lifetime = lifetime
                    .min(token.expires_at.duration_since(SystemTime::now()).unwrap_or(Duration::ZERO));
                (Some(token.user), admin)
            }
        };
        let now = Instant::now();
        Ok(Self {
            user,
            admin,
            token: secret(),
            credentials,
            password_state,
            trusted_until: now + lifetime,
            used_at: now,
        })
    }
}

fn password_state(console: &Console, credentials: Option<&Credentials>) -> PasswordState {
    let Some(Credentials::Password { user, password }) = credentials else { return PasswordState::default() };
    let image = console.view.image();
    let stored_key = |hash: Hash| Some(image.credential(user, hash as i8)?.stored_key.clone());
    PasswordState {
        scram_stored_keys: [Hash::Sha256, Hash::Sha512].map(stored_key),
        is_valid_for_plain: console.view.verify_plain(user, password),
    }
}

/// Returns the password mechanisms to try, starting with the one most likely to succeed. This order avoids failed attempts, which
/// are recorded in the audit log.
fn mechanisms(console: &Console, user: &str, mut offered: Vec<Mechanism>) -> Vec<Mechanism> {
    let image = console.view.image();
    offered.retain(|mechanism| *mechanism != Mechanism::OAuthBearer);
    offered.sort_by_key(|mechanism| match mechanism {
        Mechanism::Scram(hash) if image.credential(user, *hash as i8).is_some() => 0,
        Mechanism::Plain => 1,
        _ => 2,
    });
    offered
}

/// Tries `logins` in order, and returns a client for the first login that the broker accepts. The error does not name a SASL
/// mechanism. The order of `logins` depends on the user's stored credentials, so a name could reveal which credentials exist.
async fn authenticate(console: &Console, logins: Vec<Login>) -> Result<Arc<Admin>, Failure> {
    for login in logins {
        let admin = client(console, Some(login))?;
        match admin.connection().await {
            Ok(_) => return Ok(admin),
            Err(milena_client::ClientError::Refused(_)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(Failure::new(StatusCode::UNAUTHORIZED, "The cluster rejected these credentials."))
}

fn client(console: &Console, login: Option<Login>) -> Result<Arc<Admin>, Failure> {
    let image = console.view.image();
    let endpoint = image.endpoint(console.settings.node, console.view.listener());
    let tls = console.view.tls().map_err(|error| Failure::unavailable(error.0))?;
    let options = Options {
        client_id: CLIENT_ID.into(),
        connect_timeout: CONNECT_TIMEOUT,
        security: Security { tls, login },
        ..Options::default()
    };
    Ok(Arc::new(Admin::new(endpoint.map(|endpoint| address(&endpoint.host, endpoint.port)), options)))
}

fn login_required() -> Failure {
    Failure::new(StatusCode::UNAUTHORIZED, "Log in first.")
}

fn secret() -> String {
    format!("{}{}", Uuid::new_v4().simple(), Uuid::new_v4().simple())
}

/// Returns a cookie name unique to this console, because browsers share cookies between the ports of a host.
fn cookie_name(console: &Console) -> String {
    format!("milena_{:.8}_{}", fingerprint(console.settings.cluster_id.as_bytes()), console.settings.node)
}

fn cookie(console: &Console, headers: &HeaderMap) -> Option<SessionKey> {
    let expected_name = cookie_name(console);
    let cookies = headers.get_all(COOKIE).into_iter().filter_map(|cookies| cookies.to_str().ok());
    let mut pairs =
        cookies.flat_map(|cookies| cookies.split(';')).filter_map(|pair| pair.trim().split_once('='));
    pairs.find(|(name, _)| *name == expected_name).map(|(_, id)| SessionKey::Cookie(id.to_owned()))
}

fn authorization(headers: &HeaderMap) -> Option<(SessionKey, Credentials)> {
    let header = headers.get(AUTHORIZATION)?.to_str().ok()?;
    let (scheme, value) = header.split_once(' ')?;
    let credentials = match scheme.to_ascii_lowercase().as_str() {
        "bearer" => Credentials::AccessToken(value.trim().to_owned()),
        "basic" => {
            let pair = String::from_utf8(BASE64_STANDARD.decode(value.trim()).ok()?).ok()?;
            let (user, password) = pair.split_once(':')?;
            Credentials::Password { user: user.to_owned(), password: password.to_owned() }
        }
        _ => return None,
    };
    Some((SessionKey::Header(fingerprint(header.as_bytes())), credentials))
}
