//! Intentional differences between the responses of Kafka and Milena. Each user-visible one has a row in
//! docs/reference/differences.md.
//!
//! Each difference covers one situation and defines which parts of the responses may differ, and how. Everything else in the
//! responses must be equal.

/// A request and the responses of both brokers, as normalized text.
pub(crate) struct Exchange {
    pub(crate) api: &'static str,
    pub(crate) version: i16,
    pub(crate) request: String,
    /// Apache Kafka's response, then Milena's.
    pub(crate) responses: (String, String),
}

impl Exchange {
    pub(crate) fn theirs(&self) -> &str {
        &self.responses.0
    }

    pub(crate) fn ours(&self) -> &str {
        &self.responses.1
    }

    /// Returns true if the responses are equal.
    pub(crate) fn is_same(&self) -> bool {
        self.theirs() == self.ours()
    }

    /// Returns true if the responses are equal or differ intentionally.
    pub(crate) fn agrees(&self) -> bool {
        self.is_same() || self.known_difference().is_some()
    }

    /// Returns the description of the intentional difference that explains the responses.
    pub(crate) fn known_difference(&self) -> Option<&'static str> {
        DIFFERENCES.iter().find(|(_, covers)| covers(self)).map(|(name, _)| *name)
    }

    /// Returns true if the responses differ only in structs named `name`, and `may_differ` accepts each differing pair.
    fn differs_in(&self, name: &str, may_differ: impl Fn(&str, &str) -> bool) -> bool {
        let (theirs, ours) = (Parts::split(self.theirs(), name), Parts::split(self.ours(), name));
        let mut pairs = theirs.inside.iter().zip(&ours.inside);
        theirs.outside == ours.outside
            && theirs.inside.len() == ours.inside.len()
            && pairs.all(|(theirs, ours)| theirs == ours || may_differ(theirs, ours))
    }

    /// Returns true if Milena's response equals Kafka's except for missing `name` structs that `may_lack` accepts.
    fn lacks(&self, name: &str, may_lack: impl Fn(&str) -> bool) -> bool {
        let (theirs, ours) = (Parts::split(self.theirs(), name), Parts::split(self.ours(), name));
        let mut remaining = ours.inside.iter().peekable();
        let mut is_accounted_for =
            |theirs: &&str| remaining.next_if(|ours| *ours == theirs).is_some() || may_lack(theirs);
        theirs.outside == ours.outside
            && theirs.inside.iter().all(&mut is_accounted_for)
            && remaining.next().is_none()
    }

    /// Returns true if the request has two structs named `name` that begin with the same two fields.
    fn has_duplicate(&self, name: &str) -> bool {
        let key = |part: &&str| part.split(", ").take(2).collect::<Vec<_>>().join(", ");
        let mut keys: Vec<String> = Parts::split(&self.request, name).inside.iter().map(key).collect();
        keys.sort_unstable();
        keys.windows(2).any(|pair| pair[0] == pair[1])
    }
}

/// A text split into the contents of all structs with one name, and the rest.
struct Parts<'a> {
    outside: String,
    inside: Vec<&'a str>,
}

impl<'a> Parts<'a> {
    fn split(text: &'a str, name: &str) -> Self {
        let opening = format!("{name} {{");
        let mut parts = Self { outside: String::new(), inside: Vec::new() };
        let mut rest = text;
        while let Some(start) = rest.find(&opening) {
            parts.outside.push_str(&rest[..start]);
            let inside = &rest[start + opening.len()..];
            let end = closing(inside);
            parts.inside.push(inside[..end].trim());
            let after = inside[end..].strip_prefix('}').unwrap_or_default();
            rest = after.strip_prefix(", ").unwrap_or(after);
        }
        parts.outside.push_str(rest);
        parts
    }

    /// Returns the text without the structs for which `is_out` is true.
    fn without(&self, is_out: impl Fn(&str) -> bool) -> String {
        let retained: Vec<&str> = self.inside.iter().copied().filter(|inside| !is_out(inside)).collect();
        format!("{} {}", self.outside, retained.join(" | "))
    }
}

/// Returns the position of the brace that closes a brace opened just before `text`.
fn closing(text: &str) -> usize {
    let mut depth = 1;
    for (at, c) in text.char_indices() {
        match c {
            '{' => depth += 1,
            '}' => depth -= 1,
            _ => {}
        }
        if depth == 0 {
            return at;
        }
    }
    text.len()
}

/// An intentional difference: its description, and a predicate for the exchanges that it explains.
type Difference = (&'static str, fn(&Exchange) -> bool);

const UNSUPPORTED_FEATURES: &[&str] = &[
    // Milena supports only the levels of Kafka 3.9 to 4.4.
    "metadata.version",
];

/// Inputs for which Apache Kafka returns UNKNOWN_SERVER_ERROR: the API, the response struct with the error, and text that
/// identifies the request.
const UNKNOWN_SERVER_ERROR_CASES: &[(&str, &str, &[&str])] = &[
    // Unknown isolation levels, and negative sizes.
    ("Fetch", "PartitionData", &["isolation_level: 2,", "isolation_level: -1,", "max_bytes: -"]),
    ("ListOffsets", "ListOffsetsPartitionResponse", &["isolation_level: 2,", "isolation_level: -1,"]),
    ("DescribeTopicPartitions", "DescribeTopicPartitionsResponseTopic", &["name: \"\""]),
    // Unknown operations, and empty resource names.
    (
        "IncrementalAlterConfigs",
        "AlterConfigsResourceResponse",
        &["config_operation: 4,", "config_operation: -1,", "resource_name: \"\""],
    ),
    ("AlterConfigs", "AlterConfigsResourceResponse", &["resource_name: \"\""]),
    // A member that has a member id but has not joined yet then joins as a static member.
    ("JoinGroup", "JoinGroupResponse", &["group_instance_id: Some("]),
    // Compressed blocks that cannot be decompressed.
    ("Produce", "PartitionProduceResponse", &["records: Some("]),
];

/// Keys of the APIs that the ApiVersions comparison ignores: security, quorum voters, reassignments, telemetry, and consumer
/// and share groups.
const UNADVERTISED: &[i16] = &[
    17, 29, 30, 31, 34, 36, 38, 39, 40, 41, 43, 45, 46, 50, 51, 55, 61, 64, 68, 69, 71, 72, 73, 76, 77, 78,
    79, 80, 81, 82, 83, 84, 85, 86, 87, 90, 91, 92,
];

const DIFFERENCES: &[Difference] = &[
    ("unimplemented APIs and features are not advertised", |exchange| {
        let is_unbuilt = |api: &str| {
            let number = api.strip_prefix("api_key: ").and_then(|rest| rest.split(',').next());
            number.and_then(|key| key.parse().ok()).is_some_and(|key: i16| UNADVERTISED.contains(&key))
        };
        let built = |text: &str| {
            let apis = Parts::split(text, "ApiVersion").without(is_unbuilt);
            let features = Parts::split(&apis, "SupportedFeatureKey");
            let compared = ["\"kraft.version\"", "\"share.version\"", "\"streams.version\""];
            features.without(|feature| !compared.iter().any(|name| feature.contains(name)))
        };
        exchange.api == "ApiVersions" && built(exchange.theirs()) == built(exchange.ours())
    }),
    ("levels of unsupported features are rejected", |exchange| {
        let is_unbuilt = |name: &&str| exchange.request.contains(&format!("feature: \"{name}\""));
        exchange.api == "UpdateFeatures"
            && exchange.ours().contains("error_code: 95,")
            && UNSUPPORTED_FEATURES.iter().any(is_unbuilt)
    }),
    (
        "a string that is not UTF-8 closes the connection: Apache Kafka replaces the invalid characters",
        |exchange| exchange.ours() == "closed" && exchange.request.contains("string is not UTF-8"),
    ),
    ("a rejected join leaves an empty group in Apache Kafka, but not in Milena", |exchange| {
        // Older versions do not include the state.
        let is_left = |group: &str| {
            ["Empty", ""]
                .iter()
                .any(|state| group.contains(&format!("protocol_type: \"\", group_state: \"{state}\"")))
        };
        let is_described = |theirs: &str, ours: &str| {
            theirs.contains("group_state: \"Empty\", protocol_type: \"\"")
                && ours.contains("group_state: \"Dead\"")
        };
        let is_deleted =
            |theirs: &str, ours: &str| theirs.contains("error_code: 0") && ours.contains("error_code: 69");
        match exchange.api {
            "ListGroups" => exchange.lacks("ListedGroup", is_left),
            "DescribeGroups" => exchange.differs_in("DescribedGroup", is_described),
            "DeleteGroups" => exchange.differs_in("DeletableGroupResult", is_deleted),
            _ => false,
        }
    }),
    (
        "a pending SyncGroup completes when its member is removed: in Apache Kafka it never completes",
        |exchange| {
            exchange.api == "SyncGroup"
                && exchange.theirs() == "waits"
                && exchange.ours().contains("error_code: 25,")
        },
    ),
    (
        "a fetch session continues below version 12: Apache Kafka cannot encode a diverging epoch",
        |exchange| {
            let has_code = |response: &str, code: i16| {
                response.starts_with(&format!(
                    "FetchResponse {{ throttle_time_ms: 0, error_code: {code}, session_id: 1,"
                ))
            };
            exchange.api == "Fetch"
                && exchange.version < 12
                && number_after(&exchange.request, "session_epoch: ") > 0
                && has_code(exchange.theirs(), 35)
                && has_code(exchange.ours(), 0)
        },
    ),
    ("recompressed batches may differ in size", |exchange| {
        let size = |part: &str| number_after(part, "partition_size: ");
        let is_near = |theirs: &str, ours: &str| size(theirs).abs_diff(size(ours)) <= size(theirs) / 10;
        exchange.api == "DescribeLogDirs" && exchange.differs_in("DescribeLogDirsPartition", is_near)
    }),
    (
        "after DeleteRecords, Apache Kafka does not find the remaining records of that segment by timestamp",
        |exchange| {
            let is_missed = |theirs: &str, ours: &str| {
                [theirs, ours].iter().all(|response| response.contains("error_code: 0,"))
                    && theirs.contains(" timestamp: -1, offset: -1,")
                    && !ours.contains(" timestamp: -1,")
            };
            exchange.api == "ListOffsets" && exchange.differs_in("ListOffsetsPartitionResponse", is_missed)
        },
    ),
    ("Apache Kafka's loggers are Java classes: Milena's loggers are its modules", |exchange| {
        let is_logger = |response: &str| response.contains("resource_type: 8,");
        match exchange.api {
            "DescribeConfigs" => exchange.differs_in("DescribeConfigsResult", |theirs, _| is_logger(theirs)),
            "AlterConfigs" => {
                exchange.differs_in("AlterConfigsResourceResponse", |theirs, _| is_logger(theirs))
            }
            "IncrementalAlterConfigs" => {
                exchange.differs_in("AlterConfigsResourceResponse", |theirs, _| is_logger(theirs))
            }
            _ => false,
        }
    }),
    (
        "Apache Kafka returns UNKNOWN_SERVER_ERROR for unexpected input: Milena returns a specific error",
        |exchange| {
            let is_unforeseen = |response: &str| response.contains("error_code: -1,");
            let fails = |theirs: &str, ours: &str| is_unforeseen(theirs) && !is_unforeseen(ours);
            UNKNOWN_SERVER_ERROR_CASES.iter().any(|(api, part, words)| {
                let whole = format!("{api}Response {{ throttle_time_ms: 0, error_code: -1,");
                let fails_whole = || {
                    let parts = Parts::split(exchange.theirs(), part).inside;
                    exchange.theirs().starts_with(&whole) || parts.iter().all(|part| is_unforeseen(part))
                };
                exchange.api == *api
                    && words.iter().any(|words| exchange.request.contains(words))
                    && (exchange.differs_in(part, fails) || fails_whole())
            })
        },
    ),
    (
        "the same resource twice in AlterConfigs closes the connection: in Milena both are INVALID_REQUEST",
        |exchange| {
            exchange.api == "AlterConfigs"
                && exchange.theirs() == "closed"
                && exchange.has_duplicate("AlterConfigsResource")
        },
    ),
    (
        "the same resource twice in DescribeConfigs is returned twice: in Milena once, to limit the size",
        |exchange| {
            exchange.api == "DescribeConfigs"
                && exchange.has_duplicate("DescribeConfigsResource")
                && exchange.lacks("DescribeConfigsResult", |_| true)
        },
    ),
    (
        "the same group twice in OffsetFetch is returned twice: in Milena once, to limit the size",
        |exchange| {
            exchange.api == "OffsetFetch"
                && exchange.has_duplicate("OffsetFetchRequestGroup")
                && exchange.lacks("OffsetFetchResponseGroup", |_| true)
        },
    ),
    (
        "the same partition twice in DescribeProducers is returned twice: in Milena once, to limit the size",
        |exchange| {
            let theirs = Parts::split(exchange.theirs(), "PartitionResponse").inside;
            let is_told_twice = |part: &str| theirs.iter().filter(|other| **other == part).count() > 1;
            exchange.api == "DescribeProducers" && exchange.lacks("PartitionResponse", is_told_twice)
        },
    ),
    ("null records close the connection: in Milena they are INVALID_RECORD", |exchange| {
        exchange.api == "Produce"
            && exchange.theirs() == "closed"
            && exchange.request.contains("records: None")
    }),
    ("Apache Kafka picks the group leader by hash order: Milena picks the smallest id", |exchange| {
        let followed = |response: &str| {
            let (before, after) = response.split_once(" leader: ").unwrap_or((response, ""));
            let (_, after) = after.split_once(", ").unwrap_or_default();
            let (after, _) = after.split_once(" members: ").unwrap_or((after, ""));
            format!("{before}{after}")
        };
        exchange.api == "JoinGroup"
            && exchange.ours().contains(" error_code: 0,")
            && followed(exchange.theirs()) == followed(exchange.ours())
    }),
    (
        "Metadata returns the result of an auto-creation: Apache Kafka creates the topic in the background",
        |exchange| {
            let is_created = |theirs: &str, ours: &str| {
                let is_made = ["error_code: 0,", "error_code: 17,"].iter().any(|code| ours.starts_with(code));
                theirs.starts_with("error_code: 3,") && is_made
            };
            exchange.api == "Metadata"
                && exchange.request.contains("allow_auto_topic_creation: true")
                && exchange.differs_in("MetadataResponseTopic", is_created)
        },
    ),
];

/// Returns the number that follows `field`, or 0 if there is none.
fn number_after(text: &str, field: &str) -> u64 {
    let after = text.split(field).nth(1).unwrap_or_default();
    after.split(|c: char| !c.is_ascii_digit()).next().and_then(|digits| digits.parse().ok()).unwrap_or(0)
}
