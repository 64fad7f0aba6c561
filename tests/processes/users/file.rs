//! The users file: concurrent edits, ownership, encodings and the salt secret.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::thread;

use verge_mqtt_proto::ReasonCode;

use super::{node, passwd, salting, scram};
use crate::programs::{output_of, refusal_of};
use crate::site::Site;
use crate::time::until;

#[test]
fn parallel_calls_of_passwd_lose_no_user() {
    const CALLS: usize = 16;
    let site = Site::new();
    thread::scope(|scope| {
        for number in 0..CALLS {
            let site = &site;
            scope.spawn(move || passwd(site, &format!("car-{number}"), "secret"));
        }
    });
    let text = text(&site);
    assert_eq!(text.matches(":SCRAM-SHA-256$").count(), CALLS, "{text}");
    assert_eq!(text.matches("# salt-secret:").count(), 1, "{text}");
}

#[test]
fn passwd_keeps_owner_mode_comments_and_link_and_deletes_a_user() {
    let site = Site::new();
    let real = site.path("real");
    fs::write(&real, "# Depot north\r\n").unwrap();
    fs::set_permissions(&real, fs::Permissions::from_mode(0o640)).unwrap();
    // Only root may; anyone else checks their own ids.
    let _ = chown(&real, Some(4_711), Some(4_712));
    symlink("real", site.path("users")).unwrap();
    let access = || fs::metadata(&real).map(|it| (it.uid(), it.gid(), it.mode())).unwrap();
    let before = access();

    passwd(&site, "car-7", "secret");
    let with_one = text(&site);
    assert!(with_one.starts_with("# Depot north\r\n") && with_one.ends_with("\r\n"), "{with_one}");
    passwd(&site, "car-8", "secret");
    let node = node(&site).started();
    assert_eq!(scram(&node, "car-8", "secret"), ReasonCode::Success);

    let delete = || site.verge(["passwd", "--delete", "users", "car-8"]);
    output_of(&mut delete());
    assert_eq!((text(&site), access()), (with_one, before));
    assert!(site.path("users").is_symlink());
    until("the user is refused", || scram(&node, "car-8", "secret") == ReasonCode::NotAuthorized);
    assert!(refusal_of(&mut delete(), 2).contains("no such user"));
}

#[test]
fn a_users_file_works_as_windows_editors_save_it() {
    let site = Site::new();
    passwd(&site, "Zoë", "secret");
    let crlf = text(&site).replace('\n', "\r\n");
    let marked = format!("\u{feff}{crlf}");
    let utf16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let ansi: Vec<u8> = crlf.chars().map(|c| u8::try_from(c).unwrap()).collect();
    for bytes in [marked.into_bytes(), utf16, ansi] {
        fs::write(site.path("users"), bytes).unwrap();
        let node = node(&site).started();
        assert_eq!(scram(&node, "Zoë", "secret"), ReasonCode::Success);
        passwd(&site, "car-7", "secret");
        assert!(text(&site).starts_with(&crlf), "passwd saves UTF-8");
    }
}

#[test]
fn security_an_unknown_users_salt_is_as_stable_as_a_known_users() {
    let site = Site::new();
    passwd(&site, "car-7", "secret");
    let mut node = node(&site).started();
    let other = site.node("other").with(["auth.users_file=users"]).started();
    assert_eq!(salting(&node, "ghost"), salting(&other, "ghost"));

    let with_secret = text(&site);
    let without_secret = with_secret.replace("# salt-secret:", "#");
    for text in [with_secret, without_secret] {
        node.kill();
        fs::write(site.path("users"), text).unwrap();
        node.start();
        let before = salting(&node, "ghost");
        passwd(&site, "car-1", "secret");
        node.kill();
        node.start();
        assert_eq!(salting(&node, "ghost"), before);
    }
}

fn text(site: &Site) -> String {
    fs::read_to_string(site.path("users")).expect("the users file is UTF-8")
}
