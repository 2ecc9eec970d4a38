//! Handshakes in memory with files from `openssl` and `keytool`: the client side, the choice of a key, and error messages.
//! `tests/broker/security_files` compares the broker side with Apache Kafka.

use std::process::Command;

use rustls::ServerConfig;
use rustls::server::danger::ClientCertVerifier as _;
use tempfile::TempDir;
use tokio_rustls::TlsAcceptor;

use super::*;
use crate::security::{Certificate, Tls, explain_tls_error};

/// `issue NAME ISSUER [EXTENSIONS] [OPTIONS]` writes NAME.key, NAME.crt, and the key store NAME.pem.
const PRELUDE: &str = r#"
export SSL_CERT_FILE=/dev/null
CA=basicConstraints=CA:TRUE
issue() {
    [ -f $1.key ] || openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out $1.key
    signer="-CA $2.crt -CAkey $2.key -CAcreateserial"
    [ $1 != $2 ] || { signer="-signkey $1.key"; touch $1.chain; }
    printf "$3" > extensions
    openssl req -new -key $1.key -subj ${SUBJECT:-/CN=$1} | openssl x509 -req $signer ${3:+-extfile extensions} $4 -out $1.crt
    [ $1 = $2 ] || cat $1.crt $2.chain > $1.chain
    cat $1.key $1.crt $2.chain > $1.pem
}
export_store() { openssl pkcs12 -export -in $1.pem -name $1 -passout pass:secret -out $1.p12; }
issue ca ca $CA
issue host ca
"#;

struct Files(TempDir);

impl Files {
    fn new(script: &str) -> Self {
        let dir = TempDir::new().unwrap();
        let output = Command::new("bash")
            .arg("-ec")
            .arg([PRELUDE, script].concat())
            .current_dir(&dir)
            .output()
            .unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Self(dir)
    }

    fn settings(&self, keys: &str, trusted: &str) -> Result<TlsSettings, SecurityError> {
        let path = |name: &str| Some(self.0.path().join(name).display().to_string());
        TlsSettings::read(&|key| match key {
            "ssl.keystore.location" => path(keys),
            "ssl.truststore.location" => path(trusted),
            "ssl.keystore.password" | "ssl.truststore.password" => Some("secret".to_owned()),
            "ssl.key.password" => Some("sécret".to_owned()),
            _ => None,
        })
    }
}

/// Returns the subject of the client, or the first error. Both TLS versions must have the same result.
async fn handshake(server: &TlsSettings, client: &TlsSettings, host: &str) -> String {
    let (tls, mut results) = (Tls::new(client).unwrap(), Vec::new());
    for version in server.versions().unwrap() {
        let config = ServerConfig::builder_with_provider(server.provider().unwrap())
            .with_protocol_versions(&[version])
            .unwrap()
            .with_client_cert_verifier(Arc::new(server.trust().unwrap()))
            .with_cert_resolver(server.server_certificates().unwrap());
        let (near, far) = tokio::io::duplex(1 << 16);
        let accepted = TlsAcceptor::from(Arc::new(config)).accept(far);
        let (connected, accepted) = tokio::join!(tls.connect(host, near), accepted);
        results.push(match connected.and(accepted.map_err(explain_tls_error)) {
            Ok(stream) => {
                Certificate::parse(&stream.get_ref().1.peer_certificates().unwrap()[0]).unwrap().subject
            }
            Err(error) => error.to_string(),
        });
    }
    assert_eq!(results.first(), results.last());
    results.remove(0)
}

#[tokio::test]
async fn client_verifies_the_server_and_names_the_cause() {
    let files = Files::new(
        r#"
        issue client ca
        issue authority ca "$CA\ncertificatePolicies=critical,1.2.3\nextendedKeyUsage=anyExtendedKeyUsage"
        issue expired ca "" "-days -1"
        issue sha1 ca "" -sha1
        issue usage ca extendedKeyUsage=clientAuth
        issue critical ca 1.2.3=critical,ASN1:NULL
        issue child host
        issue pinned pinned basicConstraints=CA:FALSE; issue below pinned
        SUBJECT=/CN=ca issue twin twin $CA; issue forged twin
        SUBJECT=/CN=names/CN=specific issue names ca
        issue limited ca "$CA\nnameConstraints=permitted;DNS:test,excluded;DNS:b.test"
        issue a.test limited; issue outside limited; issue b.test limited 'subjectAltName=DNS:*.test'
        issue policy ca "$CA\ncertificatePolicies=1.2.3\npolicyConstraints=critical,requireExplicitPolicy:0"
        issue same policy certificatePolicies=1.2.3; issue other policy certificatePolicies=1.2.4
        issue 0 ca $CA; for n in {1..10}; do issue $n $((n - 1)) $CA; done
        "#,
    );
    for (host, trusted, expected) in [
        ("host", "ca", "CN=client"),
        ("authority", "ca", "CN=client"),
        ("pinned", "pinned", "CN=client"),
        ("a.test", "ca", "CN=client"),
        ("same", "ca", "CN=client"),
        ("pinned", "ca", "unknown issuer"),
        ("expired", "ca", "expired on"),
        ("expired", "expired", "expired on"),
        ("sha1", "ca", "signed with SHA-1"),
        ("usage", "ca", "lacks extendedKeyUsage=serverAuth"),
        ("critical", "ca", "critical extension 1.2.3"),
        ("critical", "critical", "critical extension 1.2.3"),
        ("child", "ca", "is not a CA"),
        ("below", "pinned", "is not a CA"),
        ("forged", "ca", "a signature is invalid"),
        ("names", "ca", r#"only for ["specific"]"#),
        ("outside", "ca", "do not permit"),
        ("outside", "limited", "do not permit"),
        ("b.test", "ca", "do not permit"),
        ("other", "ca", "requires a certificate policy"),
        ("10", "ca", "limit of 10 certificates"),
    ] {
        let server = files.settings(&format!("{host}.pem"), "ca.crt").unwrap();
        let client = files.settings("client.pem", &format!("{trusted}.crt")).unwrap();
        let result = handshake(&server, &client, host).await;
        assert!(result.contains(expected), "{host} with {trusted}: {result}");
    }
}

#[tokio::test]
async fn server_checks_the_subject_of_a_client_like_java() {
    let files = Files::new(
        r#"
        issue limited ca "$CA\nnameConstraints=permitted;DNS:test"
        issue svc_orders limited; issue alice limited
        SUBJECT=/ issue unnamed ca subjectAltName=DNS:a.test
        SUBJECT=/ issue critical ca subjectAltName=critical,DNS:a.test
        "#,
    );
    let settings = |name: &str| files.settings(&format!("{name}.pem"), "ca.crt").unwrap();
    for (client, subject) in [("svc_orders", "CN=svc_orders"), ("critical", "")] {
        assert_eq!(handshake(&settings("host"), &settings(client), "host").await, subject);
    }
    for (client, cause) in [("alice", "do not permit"), ("unnamed", "neither a subject")] {
        let chain = settings(client).identity.unwrap().chain;
        let trust = settings("host").trust().unwrap();
        let error = trust.verify_client_cert(&chain[0], &chain[1..], UnixTime::now()).unwrap_err();
        assert!(tls_error::describe(&error).contains(cause), "{client}: {error}");
    }
    let as_server = handshake(&settings("svc_orders"), &settings("host"), "svc_orders").await;
    assert!(as_server.contains("do not permit"), "{as_server}");
}

#[test]
fn damaged_certificates_of_both_stores_are_reported_together() {
    let files = Files::new("sed 4d ca.crt > cut; cat host.pem cut > keys; cat ca.crt host.crt cut > trust");
    let error = files.settings("keys", "trust").unwrap_err();
    for part in ["keys: certificate 2 is truncated", "trust: certificate 3 is truncated"] {
        assert!(error.0.contains(part), "{error}");
    }
}

#[test]
fn trust_store_without_readable_certificates_fails_only_when_it_is_used() {
    let files = Files::new(
        "export_store ca; openssl pkcs12 -export -nocerts -inkey ca.key -passout pass:secret -out key.p12",
    );
    for (file, cause) in [("ca.p12", "ssl.truststore.password"), ("key.p12", "holds no certificate")] {
        let path = files.0.path().join(file).display().to_string();
        let settings = TlsSettings::read(&|key| (key == "ssl.truststore.location").then(|| path.clone()));
        let error = settings.unwrap().trust().unwrap_err();
        assert!(error.0.contains(file) && error.0.contains(cause), "{error}");
    }
}

#[tokio::test]
async fn client_selects_the_same_entry_as_java() {
    let files = Files::new(
        "issue second second $CA; issue alice second; issue bob ca; issue carol ca
        for name in alice bob carol; do
            export_store $name
            keytool -importkeystore -srckeystore $name.p12 -srcstorepass secret -destkeystore all.p12 -deststorepass secret
        done",
    );
    let client = files.settings("all.p12", "ca.crt").unwrap();
    for (trusted, expected) in [("second.crt", "CN=alice"), ("ca.crt", "CN=carol")] {
        assert_eq!(handshake(&files.settings("host.pem", trusted).unwrap(), &client, "host").await, expected);
    }
}

#[test]
fn encrypted_keys_are_read_and_trust_needs_no_key() {
    let schemes = "MD5-DES MD5-RC2-64 SHA1-DES SHA1-RC2-64 SHA1-RC4-128 SHA1-RC4-40 SHA1-3DES SHA1-2DES SHA1-RC2-128 SHA1-RC2-40";
    let files = Files::new(&format!(
        "for scheme in {schemes}; do
            openssl pkcs8 -topk8 -provider legacy -provider default -v1 PBE-$scheme -in host.key -passout pass:sécret -out key
            (echo 0 comment; cat key; openssl x509 -in host.crt -addtrust serverAuth) > $scheme
        done"
    ));
    let plain = files.settings("host.pem", "host.crt").unwrap();
    for scheme in schemes.split(' ') {
        let read = files.settings(scheme, scheme).unwrap();
        assert_eq!((&read.identity, &read.trusted), (&plain.identity, &plain.trusted), "{scheme}");
    }
}

#[test]
fn rejected_store_is_named_with_its_cause_and_a_command() {
    let files = Files::new(
        "openssl genrsa -out short.key 1024; issue short ca
        openssl dsaparam -genkey -noout -out dsa.key 1024; issue dsa ca
        openssl ecparam -genkey -name secp256k1 -out curve.key; issue curve ca
        issue sha1 ca '' -sha1
        cat ca.key host.crt > mixed.pem
        openssl ec -in host.key -aes128 -passout pass:secret | cat - host.crt > traditional.pem
        openssl x509 -in host.crt -outform DER -out host.der
        openssl crl2pkcs7 -nocrl -certfile host.crt -out host.p7b",
    );
    for (file, cause, advice) in [
        ("short.pem", "RSA 1024", "openssl req"),
        ("dsa.pem", "DSA", "openssl req"),
        ("curve.pem", "named curves", "openssl req"),
        ("sha1.pem", "SHA-1", "openssl x509"),
        ("mixed.pem", "does not belong", "CN=host"),
        ("traditional.pem", "traditional encryption", "openssl pkcs8"),
        ("host.der", "DER format", "openssl x509"),
        ("host.p7b", "PKCS #7", "openssl pkcs7"),
    ] {
        let error = files.settings(file, "ca.crt").and_then(|read| read.check_among_equals()).unwrap_err();
        assert!([file, cause, advice].iter().all(|part| error.0.contains(part)), "{error}");
    }
}

#[test]
fn pipes_devices_and_large_files_are_errors() {
    let files = Files::new("mkfifo pipe; truncate -s 17M large");
    for (name, cause) in
        [("/dev/null", "not a regular file"), ("pipe", "not a regular file"), ("large", "limit of")]
    {
        let document = crate::security::http::read_file(files.0.path().join(name).to_str().unwrap());
        for error in [files.settings("host.pem", name).unwrap_err().0, document.unwrap_err().to_string()] {
            assert!(error.contains(name) && error.contains(cause), "{error}");
        }
    }
}

#[tokio::test]
async fn rsa_pss_keys_work_on_both_sides_and_need_tls_13() {
    let files = Files::new("openssl genpkey -algorithm RSA-PSS -out pss.key; issue pss ca");
    let mut settings = files.settings("pss.pem", "ca.crt").unwrap();
    settings.protocols = vec!["TLSv1.3".to_owned()];
    assert_eq!(handshake(&settings, &settings, "pss").await, "CN=pss");
    settings.protocols = vec!["TLSv1.2".to_owned()];
    let error = settings.server_certificates().unwrap_err();
    assert!(["pss.pem", "needs TLS 1.3", "openssl req"].iter().all(|part| error.0.contains(part)), "{error}");
}

#[test]
fn truncated_stores_are_errors() {
    let files = Files::new(
        "export_store host
        keytool -importcert -noprompt -file ca.crt -keystore trust.jks -storetype JKS -storepass secret",
    );
    for (name, password) in [("host.p12", Some("secret")), ("trust.jks", None)] {
        let bytes = std::fs::read(files.0.path().join(name)).unwrap();
        for length in 0..=bytes.len() {
            let password = password.map(str::to_owned);
            let source = Source {
                name: name.to_owned(),
                bytes: bytes[..length].to_vec(),
                password,
                key_password: None,
            };
            assert_eq!(source.trusted().is_ok(), length == bytes.len(), "{name} with {length} bytes");
        }
    }
}
