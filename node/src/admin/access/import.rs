//! `POST /api/v1/user-imports`: users from EMQX's CSV or JSON. One invalid row imports none.

use std::collections::BTreeMap;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use bytes::Bytes;
use serde_json::{Map, Value};
use verge_access::data::scalar;
use verge_access::directory::{Directory, User};
use verge_access::hash::{PasswordHash, Scheme};
use verge_runtime::files::read_text;
use verge_service::access::settings::Change;

use super::users;
use crate::admin::Shared;
use crate::admin::settings::{Changed, Outcome, blocking, changed, invalid};

const NO_ROLES: &str = "roles: expected names, separated by commas or as a JSON list";

const COLUMNS: [&str; 6] =
    ["user_id", "password", "password_hash", "salt", "is_superuser", "roles"];

/// A row, and where it is in the file.
type Row = (String, Map<String, Value>);

/// Import users from EMQX's CSV or JSON
///
/// The parameters say how the passwords were hashed.
#[utoipa::path(post, path = "/api/v1/user-imports", tag = "users",
    params(
        ("algorithm" = Option<String>, Query, description = "`sha256` if left out"),
        ("salt_position" = Option<String>, Query, description = "`prefix`, `suffix` or `disable`"),
        ("mac_fun" = Option<String>, Query, description = "The digest of PBKDF2"),
        ("iterations" = Option<u32>, Query, description = "The iterations of PBKDF2"),
    ),
    request_body(content = String, content_type = "text/plain"),
    responses((status = OK, body = Outcome)))]
pub(super) async fn import(
    State(admin): Shared,
    scheme: Result<Query<Scheme>, QueryRejection>,
    body: Bytes,
) -> Changed {
    let Query(scheme) = scheme.map_err(|refusal| invalid(refusal.body_text()))?;
    let directory = std::sync::Arc::clone(admin.access.directory());
    let changes = blocking(move || parse(&body, scheme, &directory)).await?.map_err(invalid)?;
    let count = changes.len();
    admin.issue(changes).await?;
    let warning = users::unused_passwords(&admin).map(str::to_owned);
    changed(format!("{count} users"), Outcome { imported: Some(count), warning, ..<_>::default() })
}

/// A later row replaces an earlier one of the same name.
fn parse(body: &[u8], scheme: Scheme, directory: &Directory) -> Result<Vec<Change>, String> {
    let text = read_text(body).map_err(|error| error.to_string())?;
    let rows = if text.trim_start().starts_with('[') { json_rows(&text) } else { csv_rows(&text) }?;
    if rows.is_empty() {
        return Err("the file has no users".to_owned());
    }
    let known = |column: &String| COLUMNS.contains(&column.as_str()) || column.is_empty();
    if let Some((place, column)) = rows
        .iter()
        .find_map(|(place, row)| Some((place, row.keys().find(|column| !known(column))?)))
    {
        return Err(format!(
            "{place}: unknown column {column:?}: remove it, or use {}",
            COLUMNS.join(", ")
        ));
    }
    let one =
        |(place, row): Row| change(&row, scheme, directory).map_err(|it| format!("{place}: {it}"));
    Ok(rows.into_iter().map(one).collect::<Result<BTreeMap<_, _>, _>>()?.into_iter().collect())
}

fn json_rows(text: &str) -> Result<Vec<Row>, String> {
    let rows: Vec<Map<String, Value>> = serde_json::from_str(text)
        .map_err(|error| format!("line {}: expected a JSON list of objects", error.line()))?;
    Ok((1..).map(|number| format!("entry {number}")).zip(rows).collect())
}

fn csv_rows(text: &str) -> Result<Vec<Row>, String> {
    // Spreadsheets also save with semicolons or tabs, and may name the separator first.
    let (skipped, text) = match text.split_once('\n') {
        Some((first, rest)) if first.starts_with("sep=") => (1, rest),
        Some(_) | None => (0, text),
    };
    let head = text.trim_start().lines().next().unwrap_or_default();
    let separator = head.bytes().find(|byte| b",;\t".contains(byte)).unwrap_or(b',');
    let mut reader =
        csv::ReaderBuilder::new().delimiter(separator).flexible(true).from_reader(text.as_bytes());
    let names = reader.headers().map_err(|error| error.to_string())?;
    // Otherwise a blank may be part of a password.
    let is_spaced = names.iter().any(|name| name.starts_with(' '));
    let names: Vec<String> = names.iter().map(|name| name.trim().to_lowercase()).collect();
    let is_repeated =
        |(at, name): &(usize, &String)| !name.is_empty() && names[..*at].contains(name);
    if let Some((_, name)) = names.iter().enumerate().find(is_repeated) {
        return Err(format!("the header names {name:?} twice"));
    }
    let mut rows = Vec::new();
    for record in reader.records() {
        let record = record.map_err(|error| error.to_string())?;
        let line = record.position().map_or(0, csv::Position::line) + skipped;
        if record.iter().skip(names.len()).any(|cell| !cell.trim().is_empty()) {
            return Err(format!("line {line}: more fields than the header names"));
        }
        if record.iter().any(|cell| !cell.trim().is_empty()) {
            let cells = names.iter().cloned().zip(
                record
                    .iter()
                    .map(|cell| Value::from(if is_spaced { cell.trim_start() } else { cell })),
            );
            rows.push((format!("line {line}"), cells.collect()));
        }
    }
    Ok(rows)
}

/// An import replaces a user's password and flag. Its roles stay unless the row has some.
fn change(
    row: &Map<String, Value>,
    scheme: Scheme,
    directory: &Directory,
) -> Result<Change, String> {
    let text = |name: &str| row.get(name).and_then(scalar).filter(|text| !text.trim().is_empty());
    let name = text("user_id").ok_or("user_id is missing")?;
    let name = name.trim();
    let password = match (text("password_hash"), text("password")) {
        (Some(hash), _) => {
            PasswordHash::of_emqx(scheme, hash.trim(), text("salt").unwrap_or_default().trim())?
        }
        (None, Some(password)) => users::hash(&password, directory.user(name).as_deref()),
        (None, None) => return Err("password_hash or password is missing".to_owned()),
    };
    let roles = match (text("roles"), row.get("roles")) {
        (Some(roles), _) if !roles.trim_start().starts_with('[') => {
            roles.split([',', ';', ' ']).filter(|role| !role.is_empty()).map(Into::into).collect()
        }
        (Some(list), _) => serde_json::from_str(&list).map_err(|_| NO_ROLES)?,
        (None, Some(list @ (Value::Array(_) | Value::Object(_)))) => {
            serde_json::from_value(list.clone()).map_err(|_| NO_ROLES)?
        }
        (None, _) => directory.user(name).map(|user| user.roles.clone()).unwrap_or_default(),
    };
    let is_superuser =
        match text("is_superuser").unwrap_or_default().trim().to_ascii_lowercase().as_str() {
            "true" | "1" | "yes" => true,
            "false" | "0" | "no" | "" => false,
            _ => return Err("is_superuser: expected true or false".to_owned()),
        };
    let user = serde_json::to_vec(&User { password: Some(password), is_superuser, roles });
    Ok((users::key_of(name)?, Some(user.map_err(|error| error.to_string())?.into())))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// SHA-256 of `abc`.
    const HASH: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";

    fn imported(text: &str) -> Result<Vec<Change>, String> {
        parse(text.as_bytes(), Scheme::default(), &Directory::default())
    }

    #[test]
    fn what_people_type_is_read_as_meant_or_refused() {
        let user = |text| {
            serde_json::from_slice::<User>(imported(text).unwrap()[0].1.as_ref().unwrap()).unwrap()
        };
        let spaced = user("user_id, password, is_superuser\nu, secret, 1");
        assert!(spaced.is_superuser && spaced.password.unwrap().verify(b"secret"));
        assert_eq!(user("user_id,password,roles\nu,p,a;b").roles.len(), 2);
        assert!(imported("user_id,password,password\nu,p,q").unwrap_err().contains("twice"));
        assert!(user("user_id,password\nu, secret").password.unwrap().verify(b" secret"));
        assert!(
            imported("user_id,password,role\nu,p,a")
                .unwrap_err()
                .contains("unknown column \"role\"")
        );
        assert!(
            imported("user_id,password,is_superuser\nu,p,wahr")
                .unwrap_err()
                .contains("is_superuser")
        );
    }

    #[test]
    fn files_import_as_spreadsheets_save_them() {
        let plain = imported(&format!("user_id,password_hash,salt,is_superuser\nu,{HASH},a,true"));
        for text in [
            format!(
                "\u{feff}sep=;\r\nUser_ID;password_hash;salt;is_superuser\r\n\"u\"; {HASH};a;TRUE;\r\n;;\r\n"
            ),
            format!(
                r#"[{{"user_id":"u","password_hash":"{HASH}","salt":"a","is_superuser":true}}]"#
            ),
        ] {
            assert_eq!(imported(&text), plain, "{text}");
        }
        let user: User = serde_json::from_slice(plain.unwrap()[0].1.as_ref().unwrap()).unwrap();
        assert!(user.is_superuser && user.password.unwrap().verify(b"bc"));
        let with_roles = |roles| {
            imported(&format!(r#"[{{"user_id":"u","password_hash":"{HASH}","roles":{roles}}}]"#))
        };
        assert_eq!(with_roles(r#"["a","b"]"#), with_roles(r#""a,b""#));
        assert!(with_roles("[1]").unwrap_err().starts_with("entry 1: roles: "));
        let said = imported(&format!("user_id,password_hash\nu,{HASH}\nv,12\n")).unwrap_err();
        assert!(said.starts_with("line 3: not a sha256 hash"), "{said}");
    }
}
