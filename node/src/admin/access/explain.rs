//! `POST /api/v1/auth/test`: says which link and which rule decide for a client.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use verge_access::context::ClientIdBinding;
use verge_access::password::name::prepare;
use verge_access::password::{PasswordCheck, PasswordVerdict};
use verge_access::{Action, Client, Login, Request};
use verge_broker_core::router::parts::FilterParts;
use verge_broker_core::shard::BEYOND_GRANT;
use verge_model::principal::realm_of_mountpoint;
use verge_model::{ClientKey, Millis, Principal};
use verge_runtime::clock::wall;
use verge_service::admin::page::ApiError;

use crate::access::{Access, Attempt, PeerCertificate, unchecked};
use crate::admin::settings::{blocking, invalid, unavailable};
use crate::admin::{Admin, Body, Shared};
use crate::listener::Listener;

const NOT_ANONYMOUS: &str = "anonymous clients are not allowed";

/// The client and its request. Without a password or certificate, the user name is taken as proven: by its password
/// if a link has one, and else by a certificate.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = AccessTest)]
pub(super) struct Test {
    #[serde(default)]
    clientid: String,
    username: Option<String>,
    password: Option<String>,
    cert_common_name: Option<String>,
    #[schema(value_type = Option<String>)]
    peerhost: Option<IpAddr>,
    listener: Option<String>,
    #[serde(default)]
    roles: Vec<String>,
    action: Option<String>,
    topic: Option<String>,
    #[serde(default)]
    qos: u8,
    #[serde(default)]
    retain: bool,
}

#[derive(Serialize, ToSchema)]
pub(super) struct Explanation {
    authentication: Verdict,
    /// Only with a topic, for a client that is admitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    authorization: Option<Verdict>,
    /// Where the answer differs: with other credentials of this name, or at a unit.
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
}

impl Explanation {
    fn last(&self) -> &Verdict {
        self.authorization.as_ref().unwrap_or(&self.authentication)
    }
}

/// One way in which the client may have proved its name.
struct Proof {
    /// Its name, or the cause of its refusal.
    principal: Result<Arc<str>, String>,
    by: String,
    login: Login,
}

#[derive(Serialize, ToSchema)]
struct Verdict {
    /// `allow` or `deny`.
    result: &'static str,
    /// What decided.
    by: String,
    /// Why a client is refused.
    #[serde(skip_serializing_if = "Option::is_none")]
    cause: Option<String>,
    /// The principal of a client that is admitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<Option<String>>,
}

impl Verdict {
    fn new(is_allowed: bool, by: String) -> Self {
        Self { result: if is_allowed { "allow" } else { "deny" }, by, cause: None, user: None }
    }
}

fn refused(by: String, cause: String) -> Explanation {
    Explanation {
        authentication: Verdict { cause: Some(cause), ..Verdict::new(false, by) },
        authorization: None,
        warning: None,
    }
}

/// Say which link and which rule decide for a client
#[utoipa::path(post, path = "/api/v1/auth/test", tag = "acl", request_body = Test,
    responses((status = OK, body = Explanation)))]
pub(super) async fn test(
    State(admin): Shared,
    Body(test): Body<Test>,
) -> Result<Json<Explanation>, ApiError> {
    if test.qos > 2 {
        return Err(invalid("qos: 0, 1 or 2"));
    }
    let action = match test.action.as_deref() {
        Some("publish") | None => Action::Publish,
        Some("subscribe") => Action::Subscribe,
        Some("receive") => Action::Receive,
        Some(_) => return Err(invalid("action: publish, subscribe or receive")),
    };
    let peer = SocketAddr::new(test.peerhost.unwrap_or(Ipv4Addr::LOCALHOST.into()), 0);
    let found = admin.listeners.find(test.listener.as_deref());
    let listener = found.ok_or_else(|| invalid("listener: no such listener"))?;
    let mut attempt = listener.attempt(peer);
    attempt.client_id.clone_from(&test.clientid);
    attempt.username.clone_from(&test.username);
    attempt.password = test.password.clone().map(Into::into);
    attempt.certificate = test.cert_common_name.as_deref().map(PeerCertificate::presumed);
    let mut test = test;
    let named = test.topic.as_deref().and_then(|it| it.strip_prefix("$queue/")).unwrap_or_default();
    let mut queues = admin.shared.work_queues().into_iter();
    if let Some(queue) =
        queues.find(|it| named == &*it.name || named == format!("{}/{}", it.name, it.filter))
    {
        test.topic = Some(queue.share_group.to_string());
    }
    let asked = Arc::clone(&admin);
    let answer = admin.access.run(async move {
        let mut answers = Vec::new();
        for proof in proofs(&asked.access, &listener, &attempt).await? {
            answers.push(
                decide(
                    &asked,
                    Entry { listener: &listener, attempt: &attempt, proof },
                    &test,
                    action,
                )
                .await,
            );
        }
        let mut answer = answers.remove(0);
        if let Some(other) =
            answers.iter().find(|other| other.last().result != answer.last().result)
        {
            let (way, Verdict { result, by, .. }) = (&other.authentication.by, other.last());
            answer.warning.get_or_insert(format!(
                "another client of this name gets {result}, by {by} ({way})"
            ));
        }
        Ok(answer)
    });
    answer.await.ok_or_else(|| unavailable("the node is shutting down"))?.map(Json)
}

/// A client at its listener.
struct Entry<'a> {
    listener: &'a Listener,
    attempt: &'a Attempt,
    proof: Proof,
}

async fn decide(admin: &Admin, entry: Entry<'_>, test: &Test, action: Action) -> Explanation {
    let Entry { listener, attempt, proof: Proof { principal, by, mut login } } = entry;
    let access = &admin.access;
    let principal = match principal {
        Ok(principal) => principal,
        Err(cause) => return refused(by, cause),
    };
    let client_id = match (listener.client_ids(), &*attempt.client_id) {
        (ClientIdBinding::Any, given) => given,
        (ClientIdBinding::Match, given) if !given.is_empty() && given != &*principal => {
            return refused(
                "listeners.client_id".to_owned(),
                "the ClientId is not the client's name".to_owned(),
            );
        }
        (ClientIdBinding::Match | ClientIdBinding::Replace, _) => &principal,
    };
    login.roles.extend(test.roles.iter().cloned());
    let username = Some(&*principal).filter(|name| !name.is_empty());
    let (peer, listener) = (attempt.peer, &*attempt.listener);
    let client = Client { client_id, username, peer, listener, login: &login };
    let mountpoint =
        attempt.access.mountpoint.as_ref().and_then(|template| template.mountpoint(&client));
    if let Some(prefix) = &mountpoint {
        login.change_context(|context| {
            context.realm.get_or_insert_with(|| realm_of_mountpoint(prefix).into());
        });
    }
    let client = Client { client_id, username, peer, listener, login: &login };
    if let Some(ban) = access.directory().ban_of(&client, wall().0) {
        let by = format!(
            "ban {} {}",
            ban.kind.as_str(),
            Principal::parse(&ban.who).name.unwrap_or_default()
        );
        return refused(by, ban.reason.clone());
    }
    let authentication =
        Verdict { user: Some(username.map(str::to_owned)), ..Verdict::new(true, by) };
    let mut answer = Explanation { authentication, authorization: None, warning: None };
    let principal =
        Principal::text(&principal, login.context().realm.as_deref(), mountpoint.as_deref());
    let (key, grants) =
        (ClientKey { principal, client_id: client_id.into() }, &admin.shared.grants);
    if grants.enforces_leases()
        && admin.shared.is_of_back_office(&key, mountpoint.as_deref().unwrap_or_default())
    {
        const WHY: &str = "a confined unit refuses this client: it may read the topics of others, or is listed as back office";
        answer.warning = Some(WHY.to_owned());
    }
    if let Some(topic) = &test.topic {
        let topic =
            topic.strip_prefix("$queue/").map_or(topic.clone(), |it| format!("$share/$queue/{it}"));
        let parts = FilterParts::of(&topic);
        let prefix = mountpoint.as_deref().unwrap_or_default();
        let is_unleased = action == Action::Subscribe
            && parts.filter == topic
            && admin.shared.refuses_for_lease(&key, prefix, &format!("{prefix}{topic}"));
        let unscoped = topic.replacen(&[parts.prefix, parts.filter].concat(), parts.filter, 1);
        let (action, topic) = match action {
            Action::Subscribe if parts.shared || parts.exclusive => {
                (Action::Share, unscoped.as_str())
            }
            Action::Subscribe => (action, parts.filter),
            Action::Publish | Action::Share | Action::Receive => (action, without_delay(&topic)),
        };
        let request = Request { action, topic, qos: test.qos, retain: test.retain };
        let (is_allowed, by) = access.explain(&client, &request).await;
        answer.authorization = Some(Verdict::new(is_allowed, by));
        if is_allowed && is_unleased {
            const BY: &str =
                "the unit's lease: subscribe at a regional node, or grant the unit --subscribe";
            answer.authorization = Some(Verdict::new(false, BY.to_owned()));
        } else if is_allowed && action == Action::Publish {
            let (author, topic) = (key.author(), mountpoint.unwrap_or_default() + topic);
            if grants.is_enforced() && !grants.may_publish(admin.shared.node, Some(&author), &topic)
            {
                answer.authorization = Some(Verdict::new(false, BEYOND_GRANT.to_owned()));
            } else if grants.enforces_leases()
                && !grants.all_permits().is_empty()
                && !grants.permits(&author, &topic)
            {
                answer.warning = Some(
                    "a unit refuses this, unless its grant names the topic with --publish"
                        .to_owned(),
                );
            }
        }
    }
    answer
}

/// At least one.
async fn proofs(
    access: &Access,
    listener: &Listener,
    attempt: &Attempt,
) -> Result<Vec<Proof>, ApiError> {
    const PRESUMED: &str = "not checked: no password was given";
    if attempt.certificate.is_some() && !listener.takes_certificates() {
        return Err(invalid(format!(
            "cert_common_name: {} asks for no certificate: name another listener",
            listener.url()
        )));
    }
    if listener.trusts_username() {
        let (admitted, login) = unchecked(attempt, None);
        let name = admitted.map(|_| attempt.username.as_deref().unwrap_or_default().into());
        let by = "listeners.trust_username".to_owned();
        return Ok(vec![Proof {
            principal: name.map_err(|_| NOT_ANONYMOUS.to_owned()),
            by,
            login,
        }]);
    }
    let (Some(name), None, None) = (&attempt.username, &attempt.password, &attempt.certificate)
    else {
        return Ok(vec![authenticate(access, attempt).await?]);
    };
    access.fetch_user(name).await.map_err(|cause| unavailable(&cause.to_string()))?;
    let verdicts = access.presume(attempt, name, listener.takes_certificates()).into_iter();
    let mut proofs = Vec::from_iter(verdicts.map(|verdict| Proof {
        principal: Ok(name.as_str().into()),
        by: format!("{PRESUMED}; as if by link {}", verdict.link.unwrap_or_default()),
        login: verdict.login,
    }));
    if proofs.is_empty() {
        let is_certified = listener.takes_certificates() && !access.state().has_chain();
        let certificate = is_certified.then(|| PeerCertificate::presumed(name));
        let login = Attempt { certificate, ..attempt.clone() }.login();
        proofs.push(Proof { principal: Ok(name.as_str().into()), by: PRESUMED.to_owned(), login });
    }
    Ok(proofs)
}

async fn authenticate(access: &Access, attempt: &Attempt) -> Result<Proof, ApiError> {
    let named = attempt.certificate.as_ref().and_then(PeerCertificate::common_name);
    let plain =
        |principal, by: &str| Ok(Proof { principal, by: by.to_owned(), login: attempt.login() });
    let name = attempt.username.as_deref();
    if access.state().has_chain() {
        let verdict = access.authenticate(attempt).await;
        let by = verdict.link.map_or("every link passed".to_owned(), |link| format!("link {link}"));
        return Ok(Proof {
            principal: verdict.principal.map_err(|(_, cause)| cause),
            by,
            login: verdict.login,
        });
    }
    if let Some(name) = named {
        return plain(Ok(Arc::clone(name)), "certificate");
    }
    if let Some((users, name)) = access.users().zip(name.and_then(prepare)) {
        let principal = name.to_principal();
        let check =
            PasswordCheck { name, password: attempt.password.clone().unwrap_or_default().into() };
        let verdict = blocking(move || users.check_password(&check, Millis(0))).await?;
        let wrong = "the user or the password is wrong".to_owned();
        return plain(
            (verdict == PasswordVerdict::Right).then_some(principal).ok_or(wrong),
            "auth.users_file",
        );
    }
    let claimed = name.filter(|_| access.policy().trusts_claimed_names).unwrap_or_default();
    let refused = NOT_ANONYMOUS.to_owned();
    plain(attempt.allow_anonymous.then(|| claimed.into()).ok_or(refused), "auth.allow_anonymous")
}

pub(in crate::admin) fn without_delay(topic: &str) -> &str {
    topic.strip_prefix("$delayed/").and_then(|rest| rest.split_once('/')).map_or(topic, |it| it.1)
}
