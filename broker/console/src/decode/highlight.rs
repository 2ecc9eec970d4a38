//! Colours JSON. The text is not parsed, so it may be truncated, and every character is displayed as it is stored.

use maud::{Markup, html};

pub(super) fn json(mut text: &str) -> Markup {
    let tokens = std::iter::from_fn(|| {
        let (class, length) = first_token(text)?;
        let (token, rest) = text.split_at(length);
        text = rest;
        Some((class, token))
    });
    html! {
        @for (class, token) in tokens {
            @if class.is_empty() { (token) } @else { span class=(class) { (token) } }
        }
    }
}

/// Returns the CSS class of the first token, which is empty for punctuation, and the length of the token in bytes.
fn first_token(text: &str) -> Option<(&'static str, usize)> {
    let is_literal = |letter: char| letter.is_ascii_alphanumeric() || matches!(letter, '-' | '+' | '.');
    let first = text.chars().next()?;
    Some(if first == '"' {
        let length = string_length(text);
        (if text[length..].trim_start().starts_with(':') { "name" } else { "string" }, length)
    } else if is_literal(first) {
        let length = text.len() - text.trim_start_matches(is_literal).len();
        (if first.is_ascii_alphabetic() { "keyword" } else { "digits" }, length)
    } else {
        ("", first.len_utf8())
    })
}

fn string_length(text: &str) -> usize {
    let mut is_escaped = false;
    for (position, byte) in text.bytes().enumerate().skip(1) {
        if byte == b'"' && !is_escaped {
            return position + 1;
        }
        is_escaped = !is_escaped && byte == b'\\';
    }
    text.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_json_is_coloured_and_escaped() {
        let expected = concat!(
            r#"{<span class="name">&quot;&lt;\&quot;&quot;</span> :[<span class="digits">-1.10e3</span>,"#,
            r#"<span class="keyword">null</span>,<span class="string">&quot;ö\</span>"#,
        );
        assert_eq!(json(r#"{"<\"" :[-1.10e3,null,"ö\"#).0, expected);
    }
}
