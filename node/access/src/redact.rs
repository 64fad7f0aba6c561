//! Keeps bearer tokens out of logs, traces and events.

/// A client's text, or a mark in its place if it holds a JSON Web Token.
#[must_use]
pub fn without_token(text: &str) -> &str {
    // A header is a JSON object in base64url, so it begins with one of these.
    let start =
        ["eyJ", "eyA", "ewo", "ew0", "ewk"].into_iter().filter_map(|it| text.find(it)).min();
    let is_token = start.is_some_and(|start| {
        let is_part = |ch: char| ch.is_ascii_alphanumeric() || "-_=".contains(ch);
        let mut parts = text[start..].splitn(3, '.');
        let header = parts.next().is_some_and(|it| it.len() >= 16 && it.chars().all(is_part));
        header && parts.count() == 2
    });
    if is_token { "[token]" } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn security_a_token_is_hidden_wherever_it_begins() {
        let token = "eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiJhIn0.c2ln";
        assert_eq!(without_token(token), "[token]");
        assert_eq!(without_token(&format!("Bearer {token}")), "[token]");
        for name in ["car-7", "nework.example.com", "keyJ.a.b", ""] {
            assert_eq!(without_token(name), name);
        }
    }
}
