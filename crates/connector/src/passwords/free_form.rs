//! Hides the values of free-form options: those whose names belong to the user's code or to another system.
//!
//! Such a name does not tell whether its value is secret, so every value is hidden unless it is known to be harmless. The patterns find
//! each option by itself, in SQL and in YAML, so they also work on comments, on a part of a definition and on one with mistakes.

use regex::{Captures, Regex};
use std::ops::Range;
use std::sync::LazyLock;

/// The prefixes of free-form names, which may follow another prefix, as in `http.sink.header.`.
const PREFIXES: &str =
    r"arg|headers?|properties|topic\.config|delta|write|history|commit|gc|cache|http-client|rest\.client|truststore";

/// The prefixes of Flink's settings that are accepted and ignored, and can have credentials.
const FLINK_PREFIXES: &str =
    "akka|cluster|env|high-availability|jobmanager|kubernetes|metrics|pekko|rest|sql-client|state|taskmanager|web|yarn";

/// The ends of names that the connectors of other programs give to secrets.
const SUFFIXES: &str = "(?:api|private|secret|access)[-_.]?key|passwd|passphrase|credentials";

/// The options that are harmless with any value.
const HARMLESS_NAMES: &[&str] = &[
    r"arg\.(?:topic|topic[-_]field|client[-_]id|session[-_]expiry|ca[-_]file|retain|index|table|database)",
    r"arg\.(?:types|silence|interval|records|cursor|cursor[-_]parameter)",
    r"properties\.(?:bootstrap\.servers|group\.id|client\.id|security\.protocol|sasl\.mechanisms?|isolation\.level)",
    r"properties\.(?:auto\.offset\.reset|acks|retries|compression\.(?:type|codec|level))",
    r"topic\.config\.(?:cleanup\.policy|compression\.type|min\.insync\.replicas)",
    r"write\.(?:format\.default|parquet\.compression-codec|metadata\.metrics\.default|\w+[.-]mode)",
    r"delta\.(?:columnMapping\.mode|checkpointInterval|\w+Duration)",
    r"rest\.(?:auth\.type|signing-region|signing-name)|state\.backend(?:\.type)?",
];

/// The number of lines above a line in which an option is looked for whose value reaches that line. A private key has fewer.
const VALUE_LINES_MAX: usize = 64;

const SQL_GAP: &str = r"(?:\s|/\*(?s:.*?)\*/|--.*)*";

fn pattern(text: &str) -> Regex {
    Regex::new(text).expect("it is a pattern")
}

static FREE_FORM: LazyLock<Regex> =
    LazyLock::new(|| pattern(&format!(r"(?i)(?:^|\.)(?:{PREFIXES})\.|^(?:{FLINK_PREFIXES})\.|(?:{SUFFIXES})$")));

static HARMLESS_NAME: LazyLock<Regex> = LazyLock::new(|| pattern(&format!("(?i)^(?:{})$", HARMLESS_NAMES.join("|"))));

/// The name of a size or a duration of another system. A number in any other option may be a PIN.
static QUANTITY: LazyLock<Regex> = LazyLock::new(|| pattern(r"(?i)[.-](?:ms|k?bytes|size|messages|records)$"));

static FLAG_OR_REFERENCE: LazyLock<Regex> = LazyLock::new(|| pattern(r"^(?:(?i:true|false)|\$\{[a-z]+:[^}]*\})$"));

/// The scheme, host and port of a URL. Its path and its query may have a key.
static ORIGIN: LazyLock<Regex> = LazyLock::new(|| pattern(r"^[a-z]+://[\w.:\[\]-]+"));

/// An option of SQL up to its value. A name without quotes counts only where it cannot be a column in a condition.
static SQL_NAME: LazyLock<Regex> = LazyLock::new(|| {
    let word = r#"(?:[\w$@#]+|"[^"\n]*"|`[^`\n]*`)"#;
    let before = format!(r"(?:,|(?i-u:WITH|OPTIONS|SET){SQL_GAP}\(|(?i-u:SET)\s)");
    let quoted = r#"'(\w(?:[^'\n]|'')*)'|"(\w[^"\n]*)"|`(\w[^`\n]*)`"#;
    pattern(&format!(r"(?:{quoted}|{before}{SQL_GAP}({word}(?:\s*[.-]\s*{word})*)){SQL_GAP}={SQL_GAP}"))
});

static SQL_VALUE: LazyLock<Regex> =
    LazyLock::new(|| pattern(r#"^(?:'((?:[^']|'')*)|"((?:[^"]|"")*)|`((?:[^`]|``)*)|([^\s,;)]+))"#));

/// A key of YAML up to its value, at the start of a line or in a mapping with braces. Comments, anchors and tags may precede the value.
static YAML_NAME: LazyLock<Regex> = LazyLock::new(|| {
    let name = r#"'(\w[^'\n]*)'|"(\w[^"\n]*)"|(\w[^\s:,{}]*(?: +[^\s:,{}]+)*)"#;
    pattern(&format!(r"(?:(?m:^)[ \t#?-]*|[{{,][ \t]*)(?:{name})\s*:(?:\s+#.*|\s+[&!]\S*|\s)*"))
});

static YAML_QUOTED_VALUE: LazyLock<Regex> = LazyLock::new(|| pattern(r#"^(?:'((?:[^']|'')*)|"((?s:[^"\\]|\\.)*))"#));

/// The end of `value` that a viewer must not see in option `name`. It is empty unless the option is free-form.
pub fn secret_part<'v>(name: &str, value: &'v str) -> &'v str {
    let is_quantity = !name.starts_with("arg.") && QUANTITY.is_match(name) && value.parse::<i64>().is_ok();
    if !FREE_FORM.is_match(name) || HARMLESS_NAME.is_match(name) || is_quantity || FLAG_OR_REFERENCE.is_match(value) {
        return "";
    }
    let origin = ORIGIN.find(value).filter(|_| name == "arg.url" && !value.contains('@'));
    &value[origin.map_or(0, |origin| origin.end())..]
}

/// `text` with `******` for the [secret part](secret_part) of each option. Lines keep their numbers.
pub fn mask_free_form(text: &str) -> String {
    replace_secrets(text, |secret| super::MASK.to_owned() + &"\n".repeat(secret.matches('\n').count()))
}

/// The line of `text` with this `index`, with a `*` for each character of a [secret part](secret_part), so that columns keep their numbers.
pub fn hide_free_form_in_line(text: &str, index: usize) -> String {
    let first = index.saturating_sub(VALUE_LINES_MAX);
    let lines: Vec<&str> = text.lines().skip(first).take(index - first + 1).collect();
    let stars = |secret: &str| secret.chars().map(|c| if c == '\n' { c } else { '*' }).collect();
    replace_secrets(&lines.join("\n"), stars).lines().nth(index - first).unwrap_or_default().to_owned()
}

fn replace_secrets(text: &str, replacement: fn(&str) -> String) -> String {
    let in_sql = matches_of(&SQL_NAME, text).filter_map(|option| secret_of(text, &option, sql_value));
    let in_yaml = matches_of(&YAML_NAME, text).filter_map(|option| secret_of(text, &option, yaml_value));
    let mut secrets: Vec<Range<usize>> = in_sql.chain(in_yaml).collect();
    secrets.sort_by_key(|secret| secret.start);

    let mut replaced = String::new();
    let mut end = 0;
    for secret in secrets {
        if secret.end > end {
            let start = secret.start.max(end);
            replaced.push_str(&text[end..start]);
            replaced.push_str(&replacement(&text[start..secret.end]));
            end = secret.end;
        }
    }
    replaced + &text[end..]
}

/// All matches, also those that overlap: a comment within one option can contain another.
fn matches_of<'t>(pattern: &'t Regex, text: &'t str) -> impl Iterator<Item = Captures<'t>> {
    std::iter::successors(pattern.captures(text), move |last| {
        let start = last.get(0)?.start();
        pattern.captures_at(text, start + text[start..].chars().next()?.len_utf8())
    })
}

/// The range of the first group that has matched.
fn first_group(found: &Captures) -> Option<Range<usize>> {
    found.iter().skip(1).flatten().next().map(|group| group.range())
}

/// Finds the value at the start of the text after an option's name. The second argument is the text before that name.
type FindValue = fn(&str, &str) -> Option<Range<usize>>;

/// The range in `text` of the secret part of the `option` that was found there.
fn secret_of(text: &str, option: &Captures, find_value: FindValue) -> Option<Range<usize>> {
    let written = first_group(option)?;
    let name = text[written.clone()].replace(|c: char| c.is_whitespace() || c == '"' || c == '`', "");
    let start = option.get(0)?.end();
    let value = find_value(&text[start..], &text[option.get(0)?.start()..written.start])?;
    let end = start + value.end;
    let secret = secret_part(&name, &text[start + value.start..end]);
    (!secret.is_empty()).then(|| end - secret.len()..end)
}

fn sql_value(rest: &str, _: &str) -> Option<Range<usize>> {
    first_group(&SQL_VALUE.captures(rest)?)
}

fn yaml_value(rest: &str, before_name: &str) -> Option<Range<usize>> {
    if let Some(quoted) = YAML_QUOTED_VALUE.captures(rest) {
        return first_group(&quoted);
    }
    let end = if before_name.starts_with(['{', ',']) {
        rest.find([',', '}']).unwrap_or(rest.len())
    } else {
        // The value continues in the lines that are indented further than its key.
        let indent = before_name.trim_end_matches(['\'', '"']).len();
        let is_continued = |line: &&str| line.trim().is_empty() || line.len() - line.trim_start().len() > indent;
        let mut lines = rest.split_inclusive('\n');
        let first = lines.next()?;
        first.len() + lines.take_while(is_continued).map(str::len).sum::<usize>()
    };
    let value = rest[..end].trim_end();
    let comment = value.find(" #").filter(|_| !value.contains('\n'));
    Some(0..value[..comment.unwrap_or(value.len())].trim_end().len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_spelling_of_a_free_form_option_shows_its_value() {
        for text in [
            "('arg.api_key' = 'hunter', 'arg.topic' = 'stays', 'arg.pin' = hunter)",
            r#"('arg.header' = '{"X-Api-Key": "hunter"}', 'arg.send' = 'it''s
               hunter', "arg.a b" = "hunter", `ARG.c` = `hunter`) stays"#,
            "WITH (arg.api-key = 'hunter', arg . \"x\" /* c */ = -- c\n 'hunter') WHERE header.id = stays",
            "(a = 1, -- 'arg.old' = 'hunter'\n b = 'stays')",
            "'properties.ssl.keystore.key' = 'hunter', 'hdfs.properties.x' = 'hunter', 'properties.group.id' = 'stays'",
            "'topic.config.x' = 'hunter', 'delta.x' = 'hunter', 'write.x' = 'hunter', 'topic' = 'stays'",
            "'arg.url' = 'wss://stays:1/hunter?a=hunter', 'arg.url' = 'https://a:hunter@b', 'arg.b' = 'https://hunter'",
            "'arg.a' = '${env:stays}', 'arg.b' = '${env:A}hunter', 'properties.linger.ms' = 'hunter'",
            "SET 'metrics.reporter.a.x' = 'hunter'; SET env.java.opts=hunter; SET 'tick' = 'stays'",
            "/*+ OPTIONS('arg.x'='hunter') */ stays",
            "  arg.a: x, hunter\n  'arg.b': hunter # stays\n  \"arg.c\" : \"a\\\"\n hunter\"",
            "  - arg.a: >- # c\r\n      a\r\n\r\n      hunter\r\n    topic: stays",
            "  arg.a: # c\n    hunter\n  arg.b: &b !!str 'hunter'\n  # arg.c: hunter\n  arg.d: ${env:stays}",
            "options: {arg.topic: stays, arg.a: hunter, \"arg.b\":\"a, hunter\",\n  arg.index: a, arg.c: a\n hunter}",
            "  ? arg.a\n  : hunter\n  arg.b:\n  'arg.c': hunter\n  topic: stays",
        ] {
            let masked = mask_free_form(text);
            assert!(!masked.contains("hunter") && masked.contains("stays"), "{masked}");
            assert_eq!(masked.lines().count(), text.lines().count(), "{masked}");
        }
    }

    #[test]
    fn a_line_keeps_its_columns_also_within_a_value() {
        let text = "WITH ('arg.key' = 'first\nsécond', 'arg.pin' = '1234', 'properties.linger.ms' = '5')";
        assert_eq!(hide_free_form_in_line(text, 1), "******', 'arg.pin' = '****', 'properties.linger.ms' = '5')");
        assert_eq!(hide_free_form_in_line(text, 2), "");
    }
}
