//! Decides whether a cluster has a console, and which listener authenticates the console's users.

use super::ValidationError;
use super::layout::Layout;
use crate::crd::{AuthenticationType, Console, Listener};
use crate::names::CONSOLE_PORT;

/// Returns the console settings with the listener filled in. If the spec has no `console` field, the console is enabled as long
/// as the listeners allow it. Clusters created by version 0.1.0 have no console by default.
pub(super) fn console(
    desired: Option<&Console>,
    listeners: &[Listener],
    layout: Layout,
) -> Result<Option<Console>, ValidationError> {
    match desired {
        None => Ok(choose_listener(Console::default(), listeners).ok().filter(|_| !layout.is_first)),
        Some(Console { enabled: Some(false), .. }) => Ok(None),
        Some(desired) => choose_listener(desired.clone(), listeners).map(Some),
    }
}

fn choose_listener(mut console: Console, listeners: &[Listener]) -> Result<Console, ValidationError> {
    if let Some(listener) = listeners.iter().find(|listener| listener.port == CONSOLE_PORT) {
        let message =
            format!("it needs port {CONSOLE_PORT}, which is used by the listener {}", listener.name);
        return Err(ValidationError::InvalidConsole(message));
    }
    let authentication = |listener: &Listener| listener.authentication.as_ref().map(|it| it.kind);
    let usable = listeners.iter().filter(|listener| {
        matches!(authentication(listener), None | Some(AuthenticationType::ScramSha512))
            && console.listener.as_ref().is_none_or(|name| *name == listener.name)
    });
    match usable.min_by_key(|listener| (authentication(listener).is_none(), listener.is_external())) {
        Some(listener) => {
            if console.network_policy_peers.is_empty() {
                console.network_policy_peers.clone_from(&listener.network_policy_peers);
            }
            Ok(Console { listener: Some(listener.name.clone()), ..console })
        }
        None => Err(ValidationError::InvalidConsole(format!(
            "the console's listener {}must exist, and must use scram-sha-512 or no authentication",
            console.listener.map(|name| name + " ").unwrap_or_default()
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn console_prefers_scram_and_cannot_use_client_certificates() {
        let (open, scram) =
            ("{name: open, port: 9092}", "{name: scram, port: 9094, authentication: {type: scram-sha-512}}");
        let mutual = "{name: mutual, port: 9093, tls: true, authentication: {type: tls}}";
        for (desired, listeners, expected) in [
            ("null", [mutual, open, scram].join(","), Ok(Some("scram"))),
            ("{listener: open}", [open, scram].join(","), Ok(Some("open"))),
            ("{enabled: false}", open.to_owned(), Ok(None)),
            ("null", mutual.to_owned(), Ok(None)),
            ("null", "{name: open, port: 9645}".to_owned(), Ok(None)),
            ("{}", mutual.to_owned(), Err("InvalidConsole")),
            ("{listener: other}", open.to_owned(), Err("InvalidConsole")),
        ] {
            let spec: Option<Console> = serde_saphyr::from_str(desired).unwrap();
            let parsed: Vec<Listener> = serde_saphyr::from_str(&format!("[{listeners}]")).unwrap();
            let found = console(spec.as_ref(), &parsed, Layout::for_new_cluster(&[]));
            let found =
                found.as_ref().map(|it| it.as_ref()?.listener.as_deref()).map_err(ValidationError::reason);
            assert_eq!(found, expected, "{desired} with {listeners}");
        }
    }
}
