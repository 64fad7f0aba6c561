//! Checks the files that a configuration names for content that Verge reads more generously than
//! Mosquitto, and that would thus admit more.

use std::path::Path;

use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::file::Line;
use super::report::Report;

/// Refuses each line whose file would mean something else here.
pub(super) fn check(lines: &[Line], report: &mut Report) {
    let asks_for_certificates =
        lines.iter().any(|it| it.key == "require_certificate" && it.flag() == Ok(true));
    for line in lines {
        let path = Path::new(&line.value);
        let difference = match line.key.as_str() {
            "acl_file" | "password_file" => std::fs::read(path).ok().map(|it| misread_line(&it)),
            "cafile" if asks_for_certificates => rootless_authority(path),
            "bridge_cafile" => rootless_authority(path),
            _ => continue,
        };
        match difference {
            Some(Some(cause)) => report.refuse(line, &cause),
            Some(None) => {}
            None => report.note(line, "the file was not checked, because it cannot be read here"),
        }
    }
}

/// The first line that Mosquitto, which reads bytes up to a line feed, takes differently.
fn misread_line(bytes: &[u8]) -> Option<String> {
    (1..).zip(bytes.split(|byte| *byte == b'\n')).find_map(|(number, line)| {
        let line = line.trim_ascii();
        let is_odd_space = |c: char| c.is_whitespace() && !c.is_ascii() || c == '\u{feff}';
        let cause = match str::from_utf8(line) {
            _ if line.contains(&b'\r') => "a carriage return, at which Mosquitto ends no line",
            _ if line.starts_with(b"#") => return None,
            Err(_) => "text that is not UTF-8, which matches no client in Mosquitto",
            Ok(text) if text.trim_start_matches('\u{feff}').starts_with('#') => return None,
            Ok(text)
                if text.split([' ', '\t']).any(|word| word.trim_matches(is_odd_space) != word) =>
            {
                "a no-break space or byte order mark, which Mosquitto takes as part of a name"
            }
            Ok(_) => return None,
        };
        Some(format!("line {number} of the file has {cause}; correct or remove that line"))
    })
}

/// `None` if the file cannot be read. Verge trusts each of its certificates, and OpenSSL only those that
/// lead to a root in it.
fn rootless_authority(path: &Path) -> Option<Option<String>> {
    let all = verge_mesh::pem::read_certs(path).ok()?;
    let all = all.iter().map(|der| X509Certificate::from_der(der).ok().map(|(_, it)| it));
    let all: Vec<_> = all.collect::<Option<_>>()?;
    let names: Vec<_> =
        all.iter().map(|it| (it.subject().as_raw(), it.issuer().as_raw())).collect();
    Some(rootless(&names).map(|place| {
        let subject = all[place].subject();
        format!("the file has \"{subject}\" without its root, so Mosquitto does not trust it; add the root")
    }))
}

/// The place of the first pair of subject and issuer that leads to no self-issued one.
fn rootless(names: &[(&[u8], &[u8])]) -> Option<usize> {
    let mut rooted: Vec<&[u8]> = Vec::new();
    while let Some((subject, _)) = names.iter().find(|(subject, issuer)| {
        !rooted.contains(subject) && (subject == issuer || rooted.contains(issuer))
    }) {
        rooted.push(subject);
    }
    names.iter().position(|(subject, _)| !rooted.contains(subject))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn security_lines_that_mosquitto_reads_differently_are_named() {
        for (text, line) in [
            (&b"user alice\xc2\xa0\ntopic #\n"[..], Some(1)),
            (b"user a\ntopic read \xc2\xa0x\n", Some(2)),
            (b"user j\xfcrgen\n", Some(1)),
            (b"user a\n# old\rtopic #\n", Some(2)),
            (b"\xef\xbb\xbfcar:hash\n", Some(1)),
            (b"\xef\xbb\xbf# Windows\r\n# f\xfcr\r\nuser j\xc3\xbcrgen m\r\n\ttopic # \r\n", None),
        ] {
            let named = misread_line(text);
            assert_eq!(named.and_then(|it| it.split(' ').nth(1)?.parse().ok()), line, "{text:?}");
        }
    }

    #[test]
    fn security_an_authority_needs_its_root() {
        let [root, upper, lower] = [&b"root"[..], b"upper", b"lower"];
        assert_eq!(rootless(&[(lower, upper), (upper, root), (root, root)]), None);
        assert_eq!(rootless(&[(root, root), (lower, upper)]), Some(1));
        assert_eq!(rootless(&[(lower, upper), (upper, lower)]), Some(0));
    }
}
