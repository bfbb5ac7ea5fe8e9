//! Hides the passwords, keys and tokens that a definition has in plain text: in the line that an error shows, and from those who may only read it.
//!
//! Checkpoints have digests of the results of [`mask_passwords`], so it must keep masking the same text.

mod free_form;

pub use free_form::{hide_free_form_in_line, mask_free_form, secret_part};

use regex::Regex;
use std::sync::LazyLock;

/// The end of the name of an option whose value is secret.
const NAME: &str = r"(?i:password|user[-.]info|secret|token|credential|[-.]pem|authorization|(?:secret|account|customer|access)[-.]key|header\.[\w-]+)";

/// Each alternative has a password in its first group that matches.
static PASSWORD: LazyLock<Regex> = LazyLock::new(|| {
    let gap = r"(?:\s|/\*(?s:.*?)\*/|--.*)*";
    let quoted = r"'((?:[^']|'')*)";
    let within_jaas = r#"(?:password|[sS]ecret)\s*=\s*(?:\\"(.*?)\\"|"((?:[^"\\]|\\.)*)|''([^']+)'')"#.to_owned();
    // a name without quotes may be a column that is compared with another
    let option = format!(r#"(?:{NAME}['"`]|(?:,|(?i:WITH|OPTIONS){gap}\(){gap}[\w.-]*{NAME})"#);
    let value = format!(
        r#"(?:(?i:E)'((?:[^'\\]|''|\\.)*)|\$\$((?s:.*?))\$\$|(?i:U&|N)?{quoted}|"((?:[^"]|"")*)|`((?:[^`]|``)*)|([^\s,;)'"`]+))"#
    );
    let in_sql = format!("{option}{gap}={gap}{value}|(?i:password){gap}={gap}{quoted}");
    let in_yaml =
        format!(r#"{NAME}["']?[ \t]*:[ \t]*(?:{quoted}|"((?:[^"\\]|\\.)*)|([^\s,}}]+(?: +[^\s,}}#][^\s,}}]*)*))"#);
    let within_text = r#"password=([^\s;'"]+)|(?:user|host|dbname) ?=[^'\n]*password ?= ?([^\s;'"]+)"#.to_owned();
    let in_url =
        r#""[\w:+]+://[^\s:/@'"]*:([^\s/"]+)@|://[^\s:/@'"]*:((?:[^\s/'"]|'')+)@|https?://([^\s:/@'"]+)@"#.to_owned();
    let in_query = r#"[?&][\w-]*(?i:token|key|secret|sig|signature)=([^\s&'"{][^\s&'"]*)"#.to_owned();
    Regex::new(&[within_jaas, in_sql, in_yaml, within_text, in_url, in_query].join("|")).expect("it is a pattern")
});

/// The start of a line of YAML with a secret option: its indentation, and all up to the value.
static YAML_OPTION: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(&format!(r#"^([ \t-]*)["']?[\w.-]*{NAME}["']?[ \t]*:(?:[ \t]+|$)"#)).expect("it is a pattern")
});

/// False if neither pattern can match `text`. Compiling them is a large part of a short run's start.
fn may_have_password(text: &str) -> bool {
    const PARTS: &str = "password info secret token credential pem authorization -key .key header. @ ? &";
    let lower = text.to_ascii_lowercase();
    // the patterns also fold the case of some letters outside of ASCII
    let may_match = !text.is_ascii() || PARTS.split(' ').any(|part| lower.contains(part));
    debug_assert!(may_match || !PASSWORD.is_match(text), "each alternative of the patterns needs one of these parts");
    may_match
}

const MASK: &str = "******";

/// `line` with a `*` for each character of a password, so that columns keep their numbers. References stay as they are.
pub fn hide_passwords(line: &str) -> String {
    if !may_have_password(line) {
        return line.to_owned();
    }
    replace_passwords(line, |password| "*".repeat(password.chars().count()))
}

/// `text` with `******` for each password, whatever its length. References stay as they are.
pub fn mask_passwords(text: &str) -> String {
    if !may_have_password(text) {
        return text.to_owned();
    }
    replace_passwords(&mask_yaml_blocks(text), |_| MASK.to_owned())
}

/// Masks the values that YAML ends by indentation: the rest of the option's line, and the lines that are indented further.
fn mask_yaml_blocks(text: &str) -> String {
    let mut masked = String::new();
    let mut lines = text.split_inclusive('\n').peekable();
    while let Some(line) = lines.next() {
        let option = YAML_OPTION.captures(line.trim_end());
        let Some(option) = option.filter(|found| !is_reference(line[found[0].len()..].trim_start_matches(['\'', '"'])))
        else {
            masked.push_str(line);
            continue;
        };
        masked.extend([option[0].trim_end(), " ", MASK, "\n"]);
        let is_continued =
            |next: &&str| next.trim().is_empty() || next.len() - next.trim_start().len() > option[1].len();
        while lines.next_if(is_continued).is_some() {
            masked.push('\n');
        }
    }
    masked
}

/// True if `value` begins as a reference does, also one of an unknown kind.
fn is_reference(value: &str) -> bool {
    value.strip_prefix("${").is_some_and(|rest| rest.trim_start_matches(char::is_alphabetic).starts_with(':'))
}

fn replace_passwords(text: &str, replacement: fn(&str) -> String) -> String {
    let mut hidden = String::new();
    let mut end = 0;
    let passwords = PASSWORD.captures_iter(text).filter_map(|found| found.iter().skip(1).flatten().next());
    for password in passwords.filter(|password| !is_reference(password.as_str())) {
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
            ("http://h/?token=${env:X}&key={id}&sig=ab", "http://h/?token=${env:X}&key={id}&sig=**"),
            ("{ password: abc, user: u }", "{ password: ***, user: u }"),
            ("'password' = '${env:X}' WHERE password = colour", "'password' = '${env:X}' WHERE password = colour"),
        ] {
            assert_eq!(hide_passwords(line), expected);
        }
    }

    #[test]
    fn no_spelling_of_an_option_shows_its_password() {
        for text in [
            "password = 'hunter', x = 'stays'",
            "\"password\"='hunter' stays",
            "'password' /* c */ = -- c\n 'hunter' stays",
            "'url' = 'host=db user=u password = hunter dbname=stays'",
            "'url' = 'https://hunter@stays/x?page=1&api_key=hunter'",
            "'url' = 'redis://u:a''hunter@stays'",
            "'password' = \"a\"\"hunter\", 's3.secret-key' = `a hunter`, x = 'stays'",
            "('password' = hunter, password = 1hunter, s3.secret-key = 'hunter', 'token' = U&'a hunter') stays",
            "WITH (token = E'a\\' hunter', secret = $$a hunter$$, 'password' = '${x}hunter') WHERE (token = stays)",
            "'url' = \"mysql://u:a'hunter@stays\"",
            "password : ab,hunter\nuser: stays",
            "  - s3.secret-key: >- # c\r\n      a\r\n\r\n      hunter\r\n    user: stays",
            "  password: # c\n    hunter\n  other.password: '${env:stays}'",
        ] {
            let masked = mask_passwords(text);
            assert!(!masked.contains("hunter") && masked.contains("stays"), "{masked}");
        }
    }
}
