//! `verge passwd`: adds, changes and deletes users in a users file.

mod update;

use std::io::{self, BufRead, IsTerminal, Read};
use std::path::PathBuf;

use clap::Args;
use verge_access::password::name::UserName;
use verge_access::password::users::{self, Users};
use verge_access::password::verifier::{ITERATIONS_DEFAULT, SALT_BYTES, Verifier};
use verge_runtime::command::Failure;

/// Longest password, in bytes: the limit of a CONNECT field.
const PASSWORD_BYTES_MAX: usize = 65_535;

/// Arguments of `verge passwd`.
#[derive(Debug, Args)]
pub(super) struct PasswdArgs {
    /// The users file; created with mode 600 if it does not exist
    file: PathBuf,
    /// The user to add, change or delete
    user: String,
    /// PBKDF2 iterations; more slow down both password guessing and connecting
    #[arg(long, value_name = "N", default_value_t = ITERATIONS_DEFAULT)]
    iterations: u32,
    /// Delete the user
    #[arg(long, short = 'D', conflicts_with = "iterations")]
    delete: bool,
}

/// Sets a user's password, or deletes the user.
///
/// # Errors
/// The name, password or file is invalid, or the file cannot be written.
pub(super) fn run(args: &PasswdArgs) -> Result<(), Failure> {
    let name = users::prepare(&args.user).ok_or_else(|| {
        Failure::setup(format!("{:?} is not a valid user name (RFC 4013)", args.user))
    })?;
    // Prompting and hashing come first, so that the file is locked only briefly.
    let verifier = if args.delete { None } else { Some(read_verifier(args, &name)?) };
    update::update(&args.file, |text| edit(text, &name, verifier.as_ref())).map_err(|failure| {
        Failure { line: format!("{}: {}", args.file.display(), failure.line), ..failure }
    })
}

/// The file's text with the user set, or deleted if there is no verifier.
fn edit(text: &str, name: &UserName, verifier: Option<&Verifier>) -> Result<String, Failure> {
    let before = Users::parse(text).map_err(Failure::setup)?;
    if verifier.is_none() && !before.contains(name.as_str()) {
        return Err(Failure::setup(format!("no such user: {:?}", name.as_str())));
    }
    // A file in use gets no secret: that would change the salts of unknown users.
    if before.is_empty() && !before.has_salt_secret() {
        let text = users::with_salt_secret(text, &rand::random());
        return Ok(users::with_user(&text, name, verifier));
    }
    let text = users::with_user(text, name, verifier);
    // Nodes refuse an empty file, and would keep the last user.
    Ok(if text.trim().is_empty() { "# No users.\n".to_owned() } else { text })
}

/// The same password keeps its salt, because another line ends the user's connections and delayed messages.
fn read_verifier(args: &PasswdArgs, name: &UserName) -> Result<Verifier, Failure> {
    let password = read_password(true).map_err(Failure::setup)?;
    let before = verge_runtime::files::read("FILE", &args.file).ok();
    let before = before.and_then(|text| Users::parse(&text).ok()?.get(name).cloned());
    let salt = match before.filter(|verifier| verifier.is_password(password.as_bytes())) {
        Some(verifier) => verifier.salt.clone(),
        None => rand::random::<[u8; SALT_BYTES]>().into(),
    };
    Verifier::of_password(password.as_bytes(), &salt, args.iterations).map_err(Failure::setup)
}

/// Asks at a terminal, twice for a new password; else takes the first line of standard input.
pub(super) fn read_password(is_new: bool) -> Result<String, String> {
    // An existing credential may be a token, which is as long as MQTT allows.
    let bytes_max = if is_new { PASSWORD_BYTES_MAX } else { usize::from(u16::MAX) };
    let password = if io::stdin().is_terminal() {
        let ask = |prompt| rpassword::prompt_password(prompt).map_err(|error| error.to_string());
        let password = ask("Password: ")?;
        if is_new && ask("Again: ")? != password {
            return Err("the passwords differ".to_owned());
        }
        password
    } else {
        let mut line = String::new();
        let mut input = io::stdin().lock().take(2 * bytes_max as u64);
        input.read_line(&mut line).map_err(|error| format!("cannot read the password: {error}"))?;
        let end = line.trim_end_matches(['\r', '\n']).len();
        line.truncate(end);
        line
    };
    match password.len() {
        0 => Err("the password is empty".to_owned()),
        len if len <= bytes_max => Ok(password),
        _ => Err(format!("the password has more than {bytes_max} bytes")),
    }
}
