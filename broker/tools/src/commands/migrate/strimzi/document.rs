//! One resource of the input. It tracks which fields the conversion has used, so that all others can be reported.

use std::cell::RefCell;
use std::collections::HashSet;
use std::ptr;

use serde_json::Value;

const OTHER_KINDS: [&str; 6] = [
    "KafkaBridge",
    "KafkaConnect",
    "KafkaConnector",
    "KafkaMirrorMaker",
    "KafkaMirrorMaker2",
    "KafkaRebalance",
];
/// The names of the fields that can be dropped without an effect on security or durability, with the reason.
const HARMLESS: [(&str, &str); 7] = [
    (
        "version metadataVersion image brokerRackInitImage",
        "the brokers run Milena, with the features of Kafka 4.4",
    ),
    ("jvmOptions jmxOptions jmxTrans jmxSecret logging tmpDirSizeLimit", "Milena has no JVM"),
    ("metrics metricsConfig kafkaExporter", "each broker serves metrics and consumer lag on port 9644"),
    ("cruiseControl", "set spec.rebalance to balance the replicas"),
    ("entityOperator", "Milena's operator manages topics and users"),
    (
        "livenessProbe readinessProbe podDisruptionBudget kraftMetadata validityDays renewalDays certificateExpirationPolicy \
         generateSecretOwnerReference enableServiceLinks allowPrivilegeEscalation capabilities privileged readOnlyRootFilesystem \
         runAsNonRoot runAsUser runAsGroup",
        "Milena uses its own value",
    ),
    (
        "statefulset podSet initContainer serviceAccount clusterRoleBinding bootstrapService brokersService schedulerName \
         hostAliases dnsPolicy dnsConfig ipFamilyPolicy ipFamilies finalizers useServiceDnsDomain publishNotReadyAddresses \
         externalIPs optional enableMetrics enableECDSA failFast jwksRefreshSeconds jwksExpirySeconds jwksMinRefreshPauseSeconds \
         connectTimeoutSeconds readTimeoutSeconds httpRetries httpRetryPauseMs includeAcceptHeader disableTlsHostnameVerification \
         fallbackUserNameClaim fallbackUserNamePrefix groupsClaim groupsClaimDelimiter clientSecret",
        "Milena has no such field",
    ),
];

/// How urgent a finding is. The most urgent ones are printed first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Severity {
    Blocker,
    /// The output can be applied, but the user must do something too.
    Action,
    Note,
}

pub(super) struct Finding {
    pub(super) severity: Severity,
    pub(super) message: String,
}

pub(super) struct Document {
    value: Box<Value>,
    /// The addresses of the values that have been converted or reported. A path would be ambiguous, because keys have dots.
    used: RefCell<HashSet<*const Value>>,
    findings: RefCell<Vec<Finding>>,
}

/// A value in a document. A missing field is null.
#[derive(Clone)]
pub(super) struct Field<'a> {
    pub(super) document: &'a Document,
    /// Reading this does not mark the field as used.
    pub(super) value: &'a Value,
    path: String,
}

impl Document {
    pub(super) fn new(mut value: Value) -> Self {
        super::custom_oauth::rewrite(&mut value);
        Self { value: Box::new(value), used: RefCell::default(), findings: RefCell::default() }
    }

    pub(super) fn kind(&self) -> &str {
        self.value["kind"].as_str().unwrap_or_default()
    }

    pub(super) fn name(&self) -> &str {
        self.value["metadata"]["name"].as_str().unwrap_or_default()
    }

    pub(super) fn namespace(&self) -> Option<&str> {
        self.value["metadata"]["namespace"].as_str()
    }

    /// A manifest without a namespace can be applied to any.
    pub(super) fn may_be_in(&self, namespace: Option<&str>) -> bool {
        self.namespace().zip(namespace).is_none_or(|(own, other)| own == other)
    }

    /// Returns the name of the Kafka resource that this one belongs to.
    pub(super) fn cluster(&self) -> Option<&str> {
        self.at("metadata.labels").get("strimzi.io/cluster").text()
    }

    /// Returns true if the resource was read from Kubernetes.
    pub(super) fn is_export(&self) -> bool {
        self.at("metadata.generation").exists() || self.at("status.conditions").exists()
    }

    fn root(&self) -> Field<'_> {
        Field { document: self, value: &self.value, path: String::new() }
    }

    pub(super) fn at(&self, path: &str) -> Field<'_> {
        self.root().at(path)
    }

    pub(super) fn blockers(&self) -> usize {
        self.findings.borrow().iter().filter(|it| it.severity == Severity::Blocker).count()
    }

    /// Reports that the whole resource is not converted.
    pub(super) fn leave_out(&self, is_blocker: bool, reason: &str) {
        self.root().take();
        self.add(is_blocker, Severity::Note, format!("left out: {reason}"));
    }

    fn add(&self, is_blocker: bool, otherwise: Severity, message: String) {
        let severity = if is_blocker { Severity::Blocker } else { otherwise };
        self.findings.borrow_mut().push(Finding { severity, message });
    }

    /// Reports the unused fields, and returns all findings.
    pub(super) fn finish(&self) -> Vec<Finding> {
        match self.kind() {
            "Secret" => {}
            "KafkaNodePool" if self.at("spec.roles").is_unused() => {
                self.leave_out(true, "the input lacks its Kafka resource")
            }
            "Kafka" | "KafkaNodePool" | "KafkaTopic" | "KafkaUser" => {
                for name in ["apiVersion", "kind", "metadata", "status"] {
                    self.at(name).take();
                }
                self.root().report_unused();
            }
            kind => self.leave_out(!OTHER_KINDS.contains(&kind), "Milena has no such resource"),
        }
        self.findings.take()
    }
}

impl<'a> Field<'a> {
    pub(super) fn get(&self, key: &str) -> Self {
        let path = if self.path.is_empty() { key.to_owned() } else { format!("{}.{key}", self.path) };
        Self { document: self.document, value: &self.value[key], path }
    }

    /// Follows keys that are separated by dots.
    pub(super) fn at(&self, path: &str) -> Self {
        path.split('.').fold(self.clone(), |field, key| field.get(key))
    }

    pub(super) fn items(&self) -> Vec<Self> {
        let item =
            |(index, value)| Self { document: self.document, value, path: format!("{}[{index}]", self.path) };
        self.value.as_array().into_iter().flatten().enumerate().map(item).collect()
    }

    pub(super) fn entries(&self) -> Vec<(&'a str, Self)> {
        self.value.as_object().into_iter().flatten().map(|(key, _)| (key.as_str(), self.get(key))).collect()
    }

    pub(super) fn exists(&self) -> bool {
        !self.value.is_null()
    }

    pub(super) fn is(&self, text: &str) -> bool {
        self.value == text
    }

    pub(super) fn is_unused(&self) -> bool {
        self.exists() && !self.document.used.borrow().contains(&ptr::from_ref(self.value))
    }

    /// Marks the field as used if `parse` accepts it. A value of another type is therefore reported later.
    pub(super) fn parse<T>(&self, parse: impl FnOnce(&'a Value) -> Option<T>) -> Option<T> {
        parse(self.value).inspect(|_| self.document.used.borrow_mut().extend([ptr::from_ref(self.value)]))
    }

    pub(super) fn take(&self) -> Value {
        self.parse(Some).cloned().unwrap_or_default()
    }

    pub(super) fn text(&self) -> Option<&'a str> {
        self.parse(Value::as_str)
    }

    pub(super) fn number(&self) -> Option<i64> {
        self.parse(Value::as_i64)
    }

    pub(super) fn flag(&self) -> Option<bool> {
        self.parse(Value::as_bool)
    }

    /// Marks the field as used if it has the value with which Milena always behaves.
    pub(super) fn accept(&self, value: impl Into<Value>) -> bool {
        self.parse(|it| (*it == value.into()).then_some(())).is_some()
    }

    /// Adds a finding, even for a field that is missing or used.
    pub(super) fn report(&self, is_blocker: bool, message: &str) {
        self.document.add(is_blocker, Severity::Note, format!("{}: {message}", self.path));
    }

    /// Like [`Self::report`], for something that the user must do.
    pub(super) fn require(&self, is_blocker: bool, message: &str) {
        self.document.add(is_blocker, Severity::Action, format!("{}: {message}", self.path));
    }

    /// Reports the field if it is unused, and marks it as used.
    pub(super) fn discard(&self, is_blocker: bool, message: &str) {
        if self.is_unused() {
            self.take();
            self.report(is_blocker, message);
        }
    }

    pub(super) fn note(&self, message: &str) {
        self.discard(false, message);
    }

    pub(super) fn block(&self, message: &str) {
        self.discard(true, message);
    }

    /// Reports each unused part of this field. Those that are not known to be harmless are blockers.
    pub(super) fn report_unused(&self) {
        if !self.is_unused() {
            return;
        }
        // An empty selector has a meaning, unlike other empty objects.
        let is_selector = self.path.ends_with("Selector");
        if is_selector || !self.value.is_object() && !self.value.is_array() {
            return self.block("Milena has no such field, or does not accept its value");
        }
        self.items().iter().for_each(Self::report_unused);
        for (key, field) in self.entries() {
            match HARMLESS.iter().find(|(names, _)| names.split(' ').any(|name| name == key)) {
                Some((_, reason)) => field.note(&format!("dropped: {reason}")),
                None => field.report_unused(),
            }
        }
    }
}
