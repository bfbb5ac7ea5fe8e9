//! Bodies with several rows.

use serde::de::IgnoredAny;

/// The array of these JSON `values`.
pub(super) fn join(values: &[&[u8]]) -> Vec<u8> {
    [&b"["[..], &values.join(&b','), b"]"].concat()
}

/// The values that were [joined](join) to `body`; none if it is no such array.
pub(super) fn split(body: &[u8]) -> Option<Vec<&[u8]>> {
    let mut rest = body.strip_prefix(b"[")?.strip_suffix(b"]")?;
    let mut values = Vec::new();
    loop {
        let mut stream = serde_json::Deserializer::from_slice(rest).into_iter::<IgnoredAny>();
        stream.next()?.ok()?;
        let (value, after) = rest.split_at(stream.byte_offset());
        values.push(value);
        if after.is_empty() {
            return Some(values);
        }
        rest = after.strip_prefix(b",")?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_keep_their_bytes() {
        let rows: [&[u8]; 2] = [br#"{"a":"\"},{","b":[1.10,{}]}"#, b"{}"];
        assert_eq!(split(&join(&rows)).unwrap(), rows);
        assert_eq!(split(rows[0]), None);
    }
}
