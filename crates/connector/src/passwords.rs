//! Hides the passwords, keys and tokens that a definition has in plain text: in the line that an error shows, and from those who may only read it.

use regex::Regex;
use std::sync::LazyLock;

/// The value of a secret option in SQL or YAML, the `password` within `sasl.jaas.config` or a URL, and that before the `@` of a URL.
static PASSWORD: LazyLock<Regex> = LazyLock::new(|| {
    let name = r"(?:password|user[-.]info|secret|token|[-.]pem|authorization|(?:secret|account|customer|access)[-.]key|header\.[\w-]+)";
    let block = r"[|>][-+]?((?:\r?\n[ \t]+[^\r\n]*)+)";
    let option = format!(
        r#"(?i:{name})(?:'\s*=|["']?:)\s*(?:'((?:[^']|'')*)|"((?:[^"\\]|\\.)*)|{block}|([^\s,}}]+(?: +[^\s,}}#][^\s,}}]*)*))"#
    );
    let jaas = r#"(?:password|[sS]ecret)\s*=\s*(?:\\"(.*?)\\"|"((?:[^"\\]|\\.)*)|''([^']+)'')|password=([^\s;'"]+)"#;
    let url = r#"://[^\s:/@'"]*:([^\s/'"]+)@"#;
    Regex::new(&format!("{option}|{jaas}|{url}")).expect("it is a pattern")
});

/// `line` with a `*` for each character of a password, so that columns keep their numbers. References stay as they are.
pub fn hide_passwords(line: &str) -> String {
    replace_passwords(line, |password| "*".repeat(password.chars().count()))
}

/// `text` with `******` for each password, whatever its length. References stay as they are.
pub fn mask_passwords(text: &str) -> String {
    replace_passwords(text, |_| "******".to_owned())
}

fn replace_passwords(text: &str, replacement: fn(&str) -> String) -> String {
    let mut hidden = String::new();
    let mut end = 0;
    let passwords = PASSWORD.captures_iter(text).filter_map(|found| found.iter().skip(1).flatten().next());
    for password in passwords.filter(|password| !password.as_str().starts_with("${")) {
        hidden.push_str(&text[end..password.start()]);
        hidden.push_str(&replacement(password.as_str()));
        end = password.end();
    }
    hidden + &text[end..]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_hidden_and_the_rest_stays() {
        for (line, expected) in [
            ("'password' = 'it''s', 'a' = 'b'", "'password' = '*****', 'a' = 'b'"),
            (r#"'c' = 'M required password="ä\"b";', 'd'"#, r#"'c' = 'M required password="****";', 'd'"#),
            (r#"password=\"ab\"; password=''ab''; password=ab;"#, r#"password=\"**\"; password=''**''; password=**;"#),
            ("'url' = 'postgres://ann:p@ss@db:5432/shop'", "'url' = 'postgres://ann:****@db:5432/shop'"),
            (
                "'url' = 'http://db:80/a@b', 'S3.Secret-Key' = 'ab'",
                "'url' = 'http://db:80/a@b', 'S3.Secret-Key' = '**'",
            ),
            ("'http.sink.header.X-Key' = 'a b'", "'http.sink.header.X-Key' = '***'"),
            ("http.authorization: Bearer ab # ours", "http.authorization: ********* # ours"),
            ("{ password: abc, user: u }", "{ password: ***, user: u }"),
            ("'password' = '${env:X}' WHERE password = colour", "'password' = '${env:X}' WHERE password = colour"),
        ] {
            assert_eq!(hide_passwords(line), expected);
        }
    }
}
