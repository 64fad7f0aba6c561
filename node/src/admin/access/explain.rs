//! `POST /api/v1/auth/test`: says which link and which rule decide for a client.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use verge_access::context::NameSource;
use verge_access::password::name::prepare;
use verge_access::password::{PasswordCheck, PasswordVerdict};
use verge_access::{Action, Client, Login, Request};
use verge_broker_core::router::parts::FilterParts;
use verge_model::principal::realm_of_mountpoint;
use verge_model::{Millis, Principal};
use verge_runtime::clock::wall;
use verge_service::admin::page::ApiError;

use crate::access::{Access, Attempt, PeerCertificate, unchecked};
use crate::admin::settings::{blocking, invalid, unavailable};
use crate::admin::{Body, Shared};

const NOT_ANONYMOUS: &str = "anonymous clients are not allowed";

/// The client and its request. Without a password or certificate, the user name is taken as proven.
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
    let (mut attempt, is_unchecked) = (listener.attempt(peer), listener.trusts_username());
    attempt.client_id.clone_from(&test.clientid);
    attempt.username.clone_from(&test.username);
    attempt.password = test.password.clone().map(Into::into);
    attempt.certificate =
        test.cert_common_name.as_deref().map(|it| PeerCertificate::named(it.into()));
    let mut test = test;
    let named = test.topic.as_deref().and_then(|it| it.strip_prefix("$queue/")).unwrap_or_default();
    let mut queues = admin.shared.work_queues().into_iter();
    if let Some(queue) =
        queues.find(|it| named == &*it.name || named == format!("{}/{}", it.name, it.filter))
    {
        test.topic = Some(queue.share_group.to_string());
    }
    let access = Arc::clone(&admin.access);
    let answer = admin
        .access
        .run(async move { decide(&access, (&attempt, is_unchecked), &test, action).await })
        .await;
    answer.ok_or_else(|| unavailable("the node is shutting down"))?.map(Json)
}

async fn decide(
    access: &Access,
    (attempt, is_unchecked): (&Attempt, bool),
    test: &Test,
    action: Action,
) -> Result<Explanation, ApiError> {
    let (principal, by, mut login) = match is_unchecked {
        true => {
            let (admitted, login) = unchecked(attempt, None);
            let name = admitted.map(|_| attempt.username.as_deref().unwrap_or_default().into());
            (
                name.map_err(|_| NOT_ANONYMOUS.to_owned()),
                "listeners.trust_username".to_owned(),
                login,
            )
        }
        false => authenticate(access, attempt).await?,
    };
    let principal = match principal {
        Ok(principal) => principal,
        Err(cause) => return Ok(refused(by, cause)),
    };
    login.roles.extend(test.roles.iter().cloned());
    let username = Some(&*principal).filter(|name| !name.is_empty());
    let (peer, listener) = (attempt.peer, &*attempt.listener);
    let client = Client { client_id: &attempt.client_id, username, peer, listener, login: &login };
    if let Some(prefix) = attempt.access.mountpoint.as_ref().and_then(|it| it.mountpoint(&client)) {
        login.change_context(|context| {
            context.realm.get_or_insert_with(|| realm_of_mountpoint(&prefix).into());
        });
    }
    let client = Client { client_id: &attempt.client_id, username, peer, listener, login: &login };
    if let Some(ban) = access.directory().ban_of(&client, wall().0) {
        let by = format!(
            "ban {} {}",
            ban.kind.as_str(),
            Principal::parse(&ban.who).name.unwrap_or_default()
        );
        return Ok(refused(by, ban.reason.clone()));
    }
    let authentication =
        Verdict { user: Some(username.map(str::to_owned)), ..Verdict::new(true, by) };
    let mut answer = Explanation { authentication, authorization: None };
    if let Some(topic) = &test.topic {
        let topic =
            topic.strip_prefix("$queue/").map_or(topic.clone(), |it| format!("$share/$queue/{it}"));
        let parts = FilterParts::of(&topic);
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
    }
    Ok(answer)
}

/// The principal or the cause of the refusal, what decided, and the login.
async fn authenticate(
    access: &Access,
    attempt: &Attempt,
) -> Result<(Result<Arc<str>, String>, String, Login), ApiError> {
    let named = attempt.certificate.as_ref().and_then(PeerCertificate::common_name);
    let plain = |principal, by: &str| Ok((principal, by.to_owned(), attempt.login()));
    let name = attempt.username.as_deref();
    if let (Some(name), None, None) = (name, &attempt.password, named) {
        let mut login = attempt.login();
        access.fetch_user(name).await.map_err(|cause| {
            ApiError::new(axum::http::StatusCode::SERVICE_UNAVAILABLE, cause.to_string())
        })?;
        if access.directory().user(name).is_some_and(|user| user.password.is_some()) {
            login.change_context(|context| context.name = NameSource::Builtin);
        }
        return Ok((Ok(name.into()), "not checked: no password was given".to_owned(), login));
    }
    if access.state().has_chain() {
        let verdict = access.authenticate(attempt).await;
        let by = verdict.link.map_or("every link passed".to_owned(), |link| format!("link {link}"));
        return Ok((verdict.principal.map_err(|(_, cause)| cause), by, verdict.login));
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
