//! Arrays of one dimension as text: `{a,"b c",NULL}`.

/// The texts of `elements` with commas between them, in quotes where they need them.
pub fn join_elements(elements: impl Iterator<Item = Option<String>>) -> String {
    let is_special = |character: char| "{},\"\\\x0b".contains(character) || character.is_ascii_whitespace();
    let element = |text: Option<String>| match text {
        None => "NULL".to_owned(),
        Some(text) if text.is_empty() || text.eq_ignore_ascii_case("null") || text.contains(is_special) => {
            format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
        }
        Some(text) => text,
    };
    elements.map(element).collect::<Vec<_>>().join(",")
}

/// The texts of the elements of an array.
pub fn parse_array(text: &str) -> Option<Vec<Option<String>>> {
    let inner = text.strip_prefix('{')?.strip_suffix('}')?.trim();
    let mut characters = inner.chars().chain((!inner.is_empty()).then_some(','));
    let (mut elements, mut element) = (Vec::new(), String::new());
    let (mut in_quotes, mut was_quoted) = (false, false);
    while let Some(character) = characters.next() {
        match character {
            '\\' => element.push(characters.next()?),
            '"' => (in_quotes, was_quoted) = (!in_quotes, true),
            _ if in_quotes => element.push(character),
            '{' | '}' => return None,
            ',' => {
                let text = if was_quoted { &element } else { element.trim_end() };
                let is_null = !was_quoted && text.eq_ignore_ascii_case("null");
                elements.push((!is_null).then(|| text.to_owned()));
                (element, was_quoted) = (String::new(), false);
            }
            _ if character.is_ascii_whitespace() && (was_quoted || element.is_empty()) => {}
            _ => element.push(character),
        }
    }
    element.is_empty().then_some(elements)
}
