//! The Secret of `clusterCa.trustStoreSecretName`: the CAs that clients trust, as PEM and as a PKCS12 trust store. It has the keys
//! of Strimzi's Secret `NAME-cluster-ca-cert`.

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::Api;
use p12_keystore::{Certificate, KeyStore, KeyStoreEntry};
use x509_parser::pem::Pem;

use super::metadata::Owner;
use super::plan::CA_CERTIFICATE;
use crate::ca::CaError;
use crate::cluster::writes::ApplyError;
use crate::operator::Operator;

const STORE: &str = "ca.p12";
const PASSWORD: &str = "ca.password";

/// Writes the Secret if the spec names one, and it does not have the certificates in `trusted`.
pub(super) async fn ensure(operator: &Operator, owner: &Owner<'_>, trusted: &str) -> Result<(), ApplyError> {
    let Some(name) = &owner.ca.trust_store_secret_name else { return Ok(()) };
    let cached = operator.caches.certificates.get(&owner.key.namespace, name).map(|it| super::files(&it));
    if cached
        .is_some_and(|it| it.contains_key(STORE) && it.get(CA_CERTIFICATE).is_some_and(|it| it == trusted))
    {
        return Ok(());
    }
    let api: Api<Secret> = Api::namespaced(operator.client.clone(), &owner.key.namespace);
    let present = super::read(&api, owner, [name].into_iter()).await?.remove(name);
    let mut before = present.as_ref().map(super::files);
    let unusable = |reason: &str| ApplyError::AuthorityUnusable {
        name: name.clone(),
        source: CaError::Failed(reason.to_owned()),
    };
    let password = match &mut before {
        Some(files) => files.remove(PASSWORD).ok_or_else(|| unusable("the Secret has another purpose"))?,
        None => uuid::Uuid::new_v4().simple().to_string(),
    };
    let store = encode(trusted, &password).ok_or_else(|| unusable("PKCS12 cannot hold it"))?;
    let data = [(CA_CERTIFICATE, trusted.into()), (STORE, store), (PASSWORD, password.into_bytes())];
    super::write(
        &api,
        owner,
        name,
        data.map(|(key, bytes)| (key.to_owned(), ByteString(bytes))).into(),
        present.as_ref(),
    )
    .await
}

fn encode(certificates: &str, password: &str) -> Option<Vec<u8>> {
    let mut store = KeyStore::new();
    for (index, pem) in Pem::iter_from_buffer(certificates.as_bytes()).enumerate() {
        let certificate = Certificate::from_der(&pem.ok()?.contents).ok()?;
        store.add_entry(&format!("ca-{index}"), KeyStoreEntry::Certificate(certificate));
    }
    store.writer(password).write().ok()
}
