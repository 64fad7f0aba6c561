//! Rules as data, in the form that EMQX uses in tokens, HTTP responses and databases.
//!
//! Verge's ACL file and built-in database use the same keys. An unknown key is an error, because a
//! misspelt condition would widen an allow rule.

use serde_json::Value;

use crate::rule::{ANY_QOS, GROUP, Permission, Rule, SUBSCRIPTION, Topics, Who};
use crate::rule_set::RuleSet;

/// Most rules in one token, response, query result or built-in list.
pub const RULES_MAX: usize = 10_000;

const KEYS: &str = "permission, action, topic, topics, qos, retain, username, clientid, \
    realm, cert_common_name, cert_subject, cert_issuer, listener, zone, group (each also with _re), \
    role, ipaddr, subscription";

/// Keys that compare the placeholder of the same name.
const FACTS: [&str; 9] = [
    "username",
    "clientid",
    "realm",
    "cert_common_name",
    "cert_subject",
    "cert_issuer",
    "listener",
    "zone",
    GROUP,
];

/// Parses a list of rules, or the older object `{"pub": […], "sub": […], "all": […]}`, which denies
/// everything that it does not list.
///
/// # Errors
/// The first invalid rule and its position.
pub fn rules(value: &Value) -> Result<RuleSet, String> {
    if let Some(lists) = value.as_object() {
        let as_rule = |(action, topics): (&String, &Value)| serde_json::json!({"permission": "allow", "action": action, "topics": topics});
        let lists = lists.iter().filter(|(_, topics)| topics.as_array() != Some(&Vec::new()));
        let mut set = rules(&lists.map(as_rule).collect())?;
        set.otherwise = Some(Permission::Deny);
        return Ok(set);
    }
    let list = value.as_array().ok_or("expected a list of rules")?;
    if list.len() > RULES_MAX {
        return Err(format!("more than {RULES_MAX} rules"));
    }
    let numbered = (1..).zip(list).map(|(number, value)| {
        rule(number, value).map_err(|cause| format!("rule {number}: {cause}"))
    });
    numbered.collect::<Result<_, _>>().map(RuleSet::new)
}

/// Parses one rule.
///
/// # Errors
/// The key that is missing, unknown or invalid.
pub fn rule(number: usize, value: &Value) -> Result<Rule, String> {
    let fields = value.as_object().ok_or("expected a table of keys")?;
    let mut rule = Rule { topics: Vec::new(), ..Rule::for_all(number, Permission::Deny) };
    let mut conditions = Vec::new();
    for (key, value) in fields.iter().filter(|(_, value)| !value.is_null()) {
        apply(&mut rule, &mut conditions, key, value).map_err(|cause| format!("{key}: {cause}"))?;
    }
    let is_missing = |key: &&str| fields.get(*key).is_none_or(Value::is_null);
    if let Some(key) = ["permission", "action"].into_iter().find(is_missing) {
        return Err(format!("missing key '{key}'"));
    }
    if rule.topics.is_empty() {
        return Err("missing key 'topics'".to_owned());
    }
    let of_subscription =
        [SUBSCRIPTION, GROUP, "group_re"].into_iter().find(|key| !is_missing(key));
    if let Some(key) = of_subscription.filter(|_| !rule.subscribe) {
        return Err(format!("{key}: does not apply to the action publish"));
    }
    Ok(Rule { who: Who::All(conditions), ..rule })
}

fn apply(rule: &mut Rule, who: &mut Vec<Who>, key: &str, value: &Value) -> Result<(), String> {
    let word = scalar(value).map(|word| word.trim().to_ascii_lowercase());
    let any = |one: &dyn Fn(&str) -> Result<Who, String>| {
        texts(value)?.iter().map(|text| one(text)).collect::<Result<_, _>>().map(Who::Any)
    };
    match (key, word.as_deref()) {
        ("permission", Some("allow")) => rule.permission = Permission::Allow,
        ("permission", Some("deny")) => rule.permission = Permission::Deny,
        ("permission", _) => return Err("expected allow or deny".to_owned()),
        ("action", Some("publish" | "pub")) => rule.subscribe = false,
        ("action", Some("subscribe" | "sub")) => rule.publish = false,
        ("action", Some("all")) | ("retain", Some("all" | "")) => {}
        ("action", _) => return Err("expected publish, subscribe or all".to_owned()),
        ("retain", Some("true" | "1")) => rule.retain = Some(true),
        ("retain", Some("false" | "0")) => rule.retain = Some(false),
        ("retain", _) => return Err("expected true, false or all".to_owned()),
        ("qos", _) => rule.qos = qos(&texts(value)?.join(","))?,
        ("topics", Some("all")) => rule.topics.push(Topics::All),
        ("topic" | "topics", _) => {
            for text in texts(value)? {
                rule.topics.push(Topics::parse(&text)?);
            }
        }
        ("role", _) => who.push(any(&|role| Ok(Who::Role(role.to_owned())))?),
        (SUBSCRIPTION, _) => who.push(any(&|kind| match kind {
            "plain" | "shared" | "exclusive" => Ok(Who::Is(key.to_owned(), kind.to_owned())),
            _ => Err("expected plain, shared or exclusive".to_owned()),
        })?),
        ("ipaddr", _) => who.push(any(&Who::from_network)?),
        _ if FACTS.contains(&key) => {
            who.push(any(&|text| Ok(Who::having(key, text)))?);
        }
        _ => match key.strip_suffix("_re").filter(|name| FACTS.contains(name)) {
            Some(name) => who.push(any(&|text| Who::matching(name, text))?),
            None => return Err(format!("unknown key: use {KEYS}")),
        },
    }
    Ok(())
}

/// The bit mask of QoS levels that are written as `0,1`. Empty text means all.
pub(crate) fn qos(levels: &str) -> Result<u8, String> {
    if matches!(levels.trim(), "" | "all") {
        return Ok(ANY_QOS);
    }
    levels.split(',').try_fold(0, |mask, level| match level.trim().parse::<u8>() {
        Ok(level @ 0..=2) => Ok(mask | 1 << level),
        Ok(_) | Err(_) => Err("expected levels from 0 to 2".to_owned()),
    })
}

/// A text, number or boolean as text.
#[must_use]
pub fn scalar(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Bool(_) | Value::Number(_) => Some(value.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

/// Whether a value is `true` or a number from 1, also as text.
#[must_use]
pub fn is_true(value: &Value) -> bool {
    scalar(value).is_some_and(|text| {
        text.eq_ignore_ascii_case("true") || text.parse::<u64>().is_ok_and(|number| number > 0)
    })
}

/// One value, or a list of at least one.
fn texts(value: &Value) -> Result<Vec<String>, String> {
    let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    let texts: Option<Vec<String>> = items.iter().map(scalar).collect();
    texts.filter(|texts| !texts.is_empty()).ok_or("expected a text or a list of texts".to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{Action, Client, Request};

    fn decides(acl: &Value, topic: &str, qos: u8, retain: bool) -> Option<Permission> {
        let request = Request { action: Action::Publish, topic, qos, retain };
        rules(acl).unwrap().decide(&Client::named("c", "u"), &[], &request).map(|it| it.permission)
    }

    #[test]
    fn a_list_passes_and_the_older_object_denies() {
        let list = json!([{"permission": "allow", "action": "pub", "topic": "car/${clientid}/#",
            "qos": "0,1", "retain": 0, "username_re": "^u", "ipaddr": "192.0.2.0/24"}]);
        assert_eq!(decides(&list, "car/c/x", 1, false), Some(Permission::Allow));
        assert_eq!(decides(&list, "car/c/x", 2, false), None);
        assert_eq!(decides(&list, "car/c/x", 1, true), None);
        let object = json!({"pub": ["a"], "sub": ["b"], "all": []});
        assert_eq!(decides(&object, "a", 0, false), Some(Permission::Allow));
        assert_eq!(decides(&object, "b", 0, false), Some(Permission::Deny));
    }

    #[test]
    fn security_a_rule_can_name_groups_and_kinds_of_subscription() {
        let rule = |permission, key: &str, value| json!({"permission": permission, "action": "all", "topic": "w/#", key: value});
        let acl = json!([
            rule("deny", "group", "office"),
            rule("allow", "group_re", "^cars-"),
            rule("allow", "subscription", "plain"),
        ]);
        let acl = rules(&acl).unwrap();
        for (action, topic, wanted) in [
            (Action::Share, "$share/office/w/#", Some(Permission::Deny)),
            (Action::Share, "$share/cars-1/w/#", Some(Permission::Allow)),
            (Action::Share, "$share/cars-1/x", None),
            (Action::Share, "$share/other/w/#", None),
            (Action::Share, "$exclusive/w/1", None),
            (Action::Subscribe, "w/#", Some(Permission::Allow)),
            (Action::Receive, "w/1", Some(Permission::Allow)),
            (Action::Publish, "w/1", Some(Permission::Allow)),
        ] {
            let request = Request { action, topic, qos: 1, retain: false };
            let verdict = acl.decide(&Client::named("c", "u"), &[], &request);
            assert_eq!(verdict.map(|it| it.permission), wanted, "{action:?} {topic}");
        }
    }

    #[test]
    fn security_a_misspelt_condition_is_an_error() {
        let acl = json!([{"permission": "allow", "action": "all", "topic": "#", "usernme": "a"}]);
        assert!(rules(&acl).unwrap_err().starts_with("rule 1: usernme: unknown key"));
        let acl = json!([{"permission": "allow", "action": "all", "topic": "#", "username": []}]);
        assert!(rules(&acl).is_err());
    }
}
