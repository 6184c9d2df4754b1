//! Removes secrets from messages that quote a setting. A node's errors end up in the journal or the container log.

/// Hides the passwords in URLs, and PEM text that was given in place of a file name.
pub fn without_secrets(text: &str) -> String {
    without_pem(text).split_inclusive(' ').map(without_password).collect()
}

const HIDDEN_PEM: &str = "[PEM text, where a file name is expected]";

/// The start of PEM text in Base64, as in a Kubernetes Secret.
const ENCODED_PEM: &str = "LS0tLS1CRUdJTi";

fn without_pem(text: &str) -> String {
    const DASHES: &str = "-----";
    if let Some((before, encoded)) = text.split_once(ENCODED_PEM) {
        let rest = encoded.trim_start_matches(|it: char| it.is_ascii_alphanumeric() || "+/=\n".contains(it));
        return format!("{before}{HIDDEN_PEM}{rest}");
    }
    let Some((before, pem)) = text.split_once("-----BEGIN") else { return text.to_owned() };
    // A message may quote only the start of the text.
    let after = pem.rsplit_once("-----END").and_then(|(_, end)| end.split_once(DASHES));
    format!("{before}{HIDDEN_PEM}{}", after.map_or("", |(_, rest)| rest))
}

fn without_password(word: &str) -> String {
    let Some((before, after)) = word.rsplit_once('@') else { return word.to_owned() };
    let user = before.find("://").map_or(0, |scheme| scheme + "://".len());
    match before[user..].find(':') {
        Some(colon) => format!("{}:***@{after}", &before[..user + colon]),
        None => word.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_secrets_hides_passwords_and_pem_text_and_nothing_else() {
        const PEM: &str = "-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----";
        const HIDDEN: &str = "[PEM text, where a file name is expected]";
        assert_eq!(
            without_secrets(&format!("cannot read {PEM}: gone")),
            format!("cannot read {HIDDEN}: gone")
        );
        assert_eq!(without_secrets(&PEM[..32]), HIDDEN);
        assert_eq!(without_secrets("LS0tLS1CRUdJTiBQ+/\nUkk=: gone"), format!("{HIDDEN}: gone"));
        assert_eq!(
            without_secrets("value 'http://me:p@ss@otel:1' is bad"),
            "value 'http://me:***@otel:1' is bad"
        );
        assert_eq!(without_secrets("me:pass@otel"), "me:***@otel");
        for plain in ["eraft-shard@100: failed", "http://otel:4317", "certs/anna@host.crt", ""] {
            assert_eq!(without_secrets(plain), plain);
        }
    }
}
