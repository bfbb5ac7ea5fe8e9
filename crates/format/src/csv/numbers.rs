//! Numbers with a decimal comma, or with separators between their thousands.

use super::Settings;
use std::borrow::Cow;

impl Settings {
    /// True if numbers have another form than in SQL.
    pub(crate) fn has_local_numbers(&self) -> bool {
        self.decimal_comma || self.thousands_separator.is_some()
    }

    /// The number `text` with a decimal point and without other separators. None if it has a separator in a wrong place.
    pub(crate) fn plain_number<'a>(&self, text: &'a str) -> Option<Cow<'a, str>> {
        if !self.has_local_numbers() {
            return Some(Cow::Borrowed(text));
        }
        let text = text.trim_ascii();
        let (whole, fraction) = match text.split_once(if self.decimal_comma { ',' } else { '.' }) {
            Some((whole, fraction)) => (whole, Some(fraction)),
            None => (text, None),
        };
        // spreadsheets write a space that does not break
        let is_separator = |found: char| {
            self.thousands_separator.is_some_and(|own| own == found || (own == ' ' && found.is_whitespace()))
        };
        let mut groups = whole.split(is_separator);
        let mut plain = groups.next()?.to_owned();
        let leading = plain.trim_start_matches(['+', '-']);
        let may_have_groups = (1..=3).contains(&leading.len()) && !leading.starts_with('0');
        for group in groups {
            if !may_have_groups || group.len() != 3 {
                return None;
            }
            plain.push_str(group);
        }
        if plain.contains('.') {
            return None;
        }
        plain.extend(fraction.into_iter().flat_map(|digits| [".", digits]));
        Some(Cow::Owned(plain))
    }

    /// Advice on the options with which all `texts` would be numbers; None if there are no such options.
    pub(crate) fn advice_on_numbers(&self, texts: &[&str]) -> Option<String> {
        let advice_for = |decimal_comma: bool| {
            let fits = |thousands_separator: &Option<char>| {
                let other = Settings { decimal_comma, thousands_separator: *thousands_separator, ..self.clone() };
                let is_number =
                    |text: &&str| other.plain_number(text).is_some_and(|plain| plain.parse::<f64>().is_ok());
                texts.iter().all(is_number)
            };
            let thousands =
                [None, Some(if decimal_comma { '.' } else { ',' }), Some(' '), Some('\'')].into_iter().find(fits)?;
            let mut options = Vec::new();
            if decimal_comma != self.decimal_comma {
                options.push(format!("'csv.decimal-separator' = '{}'", if decimal_comma { ',' } else { '.' }));
            }
            if let Some(separator) = thousands.filter(|_| thousands != self.thousands_separator) {
                options.push(format!("'csv.thousands-separator' = '{}'", separator.to_string().replace('\'', "''")));
            }
            Some(options.join(" and "))
        };
        // `1,234` has two readings
        let readings: Vec<String> = [true, false].into_iter().filter_map(advice_for).collect();
        let helps = !readings.is_empty() && !readings.iter().any(String::is_empty);
        helps.then(|| format!("set {}", readings.join(", or ")))
    }
}
