//! Explains the status of each KafkaCluster: whether it is ready and since when, its problems, and its next steps.

use std::io::Write;

use jiff::{SignedDuration, Timestamp};
use serde_json::Value;

use crate::failure::Failure;

/// Prints the clusters in `list`, which is the JSON output of `kubectl get`. `name` selects one of them.
pub(super) fn print(
    list: &str,
    name: Option<&str>,
    now: Timestamp,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let list: Value = serde_json::from_str(list)
        .map_err(|error| Failure::Failed(format!("cannot read the output of kubectl: {error}")))?;
    let clusters = Vec::from_iter(
        items(&list["items"]).filter(|it| name.is_none_or(|name| it["metadata"]["name"] == name)),
    );
    if clusters.is_empty() {
        return Err(Failure::Failed("found no KafkaCluster; check --namespace and --cluster".to_owned()));
    }
    Ok(clusters.into_iter().try_for_each(|it| writeln!(out, "\n{}", lines(it, now).join("\n  ")))?)
}

fn lines(cluster: &Value, now: Timestamp) -> Vec<String> {
    let (name, status) = (text(&cluster["metadata"]["name"]), &cluster["status"]);
    let conditions = || items(&status["conditions"]);
    let Some(ready) = conditions().find(|it| it["type"] == "Ready") else {
        return vec![format!(
            "{name} has no status. Check that the operator runs, and watches this namespace."
        )];
    };
    let age = |condition: &Value| match text(&condition["lastTransitionTime"]).parse() {
        Ok(since) => {
            format!(" for {:#}", SignedDuration::from_secs(now.duration_since(since).as_secs().max(0)))
        }
        Err(_) => String::new(),
    };
    let cause = |it: &Value| format!("{}: {}", text(&it["reason"]), text(&it["message"]));
    let mut lines = match ready["status"] == "True" {
        true => vec![format!("{name} has been ready{}: {}", age(ready), text(&ready["message"]))],
        false => {
            let failure =
                conditions().find(|it| it["type"] == "Degraded" && it["message"] == ready["message"]);
            let since = failure.map(|it| format!("Failing{}. ", age(it))).unwrap_or_default();
            vec![format!("{name} has not been ready{}", age(ready)), since + &cause(ready)]
        }
    };
    if ready["observedGeneration"] != cluster["metadata"]["generation"] {
        lines.push("The operator has not seen the newest spec.".to_owned());
    }
    let is_notable = |it: &&Value| match text(&it["type"]) {
        "Ready" | "Stalled" => false,
        "Progressing" => it["reason"] == "Paused",
        "Degraded" => it["status"] == "True" && it["message"] != ready["message"],
        _ => it["status"] != "True",
    };
    lines.extend(
        conditions()
            .filter(is_notable)
            .map(|it| format!("{}={}{}. {}", text(&it["type"]), text(&it["status"]), age(it), cause(it))),
    );
    lines.extend(items(&status["plan"]["steps"]).map(|step| format!("Planned: {}", text(step))));
    lines
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn status_names_the_cause_its_age_and_the_next_steps() {
        let condition = |kind, status, reason, message| json!({"type": kind, "status": status, "reason": reason, "message": message, "observedGeneration": 2, "lastTransitionTime": "2027-01-01T00:00:00Z"});
        let conditions = [
            condition("Ready", "False", "DiskFull", "full"),
            condition("Progressing", "True", "DiskFull", "retrying"),
            condition("Degraded", "True", "DiskFull", "full"),
            condition("Balanced", "False", "Moving", "3 left"),
            condition("Spread", "True", "Spread", ""),
        ];
        let status = json!({"conditions": conditions, "plan": {"steps": ["restart a"]}});
        let list = json!({"items": [{"metadata": {"name": "demo", "generation": 2}, "status": status}, {"metadata": {"name": "new"}}]});
        let (now, mut out) = ("2027-01-01T00:02:10Z".parse().unwrap(), Vec::new());
        print(&list.to_string(), None, now, &mut out).unwrap();
        let expected = "\ndemo has not been ready for 2m 10s\n  Failing for 2m 10s. DiskFull: full\n  Balanced=False for 2m 10s. Moving: 3 left\n  Planned: restart a\n\
            \nnew has no status. Check that the operator runs, and watches this namespace.\n";
        assert_eq!(String::from_utf8(out).unwrap(), expected);
        assert!(print(&list.to_string(), Some("typo"), now, &mut Vec::new()).is_err());
    }
}
