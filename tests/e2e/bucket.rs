//! An S3 server for pods: SeaweedFS in a namespace of its own, so that it outlives the namespace of a test.

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

use crate::fixture::LIMIT;
use crate::kubernetes::{Namespace, eventually, repository, run};

/// The value of `spec.objectStorage`. The Secret needs the access key `milena` with the secret key `right`.
pub(crate) const OBJECT_STORAGE: &str =
    "{url: 's3://backups/demo', endpoint: 'http://weed.e2e-bucket.svc:8333', credentialsSecret: keys}";
const IMAGE: &str = "localhost/milena-e2e-weed:dev";
const SERVER: &str = r#"
apiVersion: v1
kind: ConfigMap
metadata: {name: weed}
data:
  s3.json: |
    {"identities": [{"name": "milena", "credentials": [{"accessKey": "milena", "secretKey": "right"}], "actions": ["Admin"]}]}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: weed}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: Service
metadata: {name: weed}
spec: {selector: {app: weed}, ports: [{port: 8333}]}
---
apiVersion: v1
kind: Pod
metadata: {name: weed, labels: {app: weed}}
spec:
  enableServiceLinks: false
  automountServiceAccountToken: false
  securityContext: {runAsUser: 10001, fsGroup: 10001}
  volumes:
    - {name: data, persistentVolumeClaim: {claimName: weed}}
    - {name: config, configMap: {name: weed}}
    - {name: tmp, emptyDir: {}}
  containers:
    - name: weed
      image: localhost/milena-e2e-weed:dev
      imagePullPolicy: Never
      args: [server, -dir=/data, -ip=127.0.0.1, -ip.bind=127.0.0.1, -master.telemetry=false, -master.volumeSizeLimitMB=64,
        -volume.max=32, -volume.preStopSeconds=0, -s3, -s3.ip.bind=0.0.0.0, -s3.port.iceberg=0, -s3.config=/config/s3.json]
      readinessProbe: {tcpSocket: {port: 8333}, periodSeconds: 1}
      volumeMounts: [{name: data, mountPath: /data}, {name: config, mountPath: /config}, {name: tmp, mountPath: /tmp}]
"#;

/// The server, which is deleted on drop.
pub(crate) struct Bucket(Namespace);

impl Bucket {
    /// Starts a server with an empty bucket. Returns `None` if `SKIP_S3=1` is set.
    pub(crate) fn create() -> Result<Option<Self>> {
        let script = |name: &str| repository().join("hack").join(name).to_string_lossy().into_owned();
        let weed = run(&script("weed.sh"), &[])?;
        if weed.trim().is_empty() {
            eprintln!("skipped: this test needs an S3 server, and SKIP_S3=1 is set");
            return Ok(None);
        }
        let dir = TempDir::new()?;
        let archive = dir.path().join("weed.tar");
        let archive = archive.to_str().context("the temporary directory's path is not UTF-8")?;
        let weed = format!("{}=/usr/bin/weed", weed.trim());
        // The conda-forge build needs the dynamic loader, but ldd does not list it. Any dynamic binary adds it to the image.
        let image = [IMAGE, archive, "10001", &weed, "/usr/bin/env=/usr/bin/env", "--", "/usr/bin/weed"];
        run(&script("kubernetes/image.sh"), &image)?;
        run(&script("kubernetes/load.sh"), &[archive])?;
        let bucket = Self(Namespace::new("e2e-bucket"));
        bucket.0.create()?;
        bucket.start()?;
        eventually(LIMIT, "the bucket exists", || {
            let shell = ["exec", "--stdin", "weed", "--", "/usr/bin/weed", "shell", "-master=127.0.0.1:9333"];
            bucket.0.kubectl_with_input(&shell, "s3.bucket.create -name backups\n")?;
            let listed = bucket.0.kubectl_with_input(&shell, "s3.bucket.list\n")?;
            ensure!(listed.contains("backups"), "{listed}");
            Ok(Some(()))
        })?;
        Ok(Some(bucket))
    }

    pub(crate) fn start(&self) -> Result<()> {
        self.0.apply(SERVER)?;
        self.0.wait("pod/weed", "Ready", LIMIT)
    }

    /// Stops the server. Its objects stay.
    pub(crate) fn stop(&self) -> Result<()> {
        self.0.kubectl(&["delete", "pod/weed", "--timeout=90s"]).map(drop)
    }
}

impl Drop for Bucket {
    fn drop(&mut self) {
        if let Err(error) = self.0.delete() {
            eprintln!("{error:#}");
        }
    }
}
