//! A reply as text, in the form that redis-cli prints.

use quorate_resp::Reply;

use super::escaped::escape;

/// The longest text, in bytes. The rest of a longer reply is left out.
const LONGEST: usize = 64 << 10;

/// Writes a reply as text. With `is_report`, a text of several lines keeps its lines, as for INFO.
pub(super) fn text_of(reply: &Reply, is_report: bool) -> String {
    let mut text = String::new();
    match reply {
        Reply::Bulk(report) | Reply::Verbatim(_, report) if is_report => {
            for line in report.split(|byte| *byte == b'\n') {
                text.push_str(&escape(line.strip_suffix(b"\r").unwrap_or(line)));
                text.push('\n');
                if text.len() > LONGEST {
                    break;
                }
            }
            if text.len() <= LONGEST {
                text.truncate(text.trim_end().len());
            }
        }
        reply => write(reply, 0, &mut text),
    }
    if text.len() > LONGEST {
        text.truncate(text.floor_char_boundary(LONGEST));
        text.push_str("\n… The rest of the reply is left out, because it is longer than 64 KB.");
    }
    text
}

/// Appends a reply. Its further lines begin after `indent` spaces.
fn write(reply: &Reply, indent: usize, text: &mut String) {
    match reply {
        Reply::Simple(said) => text.push_str(&escape(said)),
        Reply::Error(said) => text.push_str(&format!("(error) {}", escape(said))),
        Reply::Int(number) => text.push_str(&format!("(integer) {number}")),
        Reply::Bulk(said) | Reply::Verbatim(_, said) => text.push_str(&quoted(said)),
        Reply::Null => text.push_str("(nil)"),
        Reply::Double(number) => text.push_str(&format!("(double) {number}")),
        Reply::Boolean(is_true) => text.push_str(if *is_true { "(true)" } else { "(false)" }),
        Reply::BigNumber(digits) => text.push_str(&escape(digits)),
        Reply::Array(items) | Reply::Set(items) | Reply::Push(items) => {
            list(items.iter().map(|item| (None, item)), indent, text);
        }
        Reply::Map(pairs) => list(pairs.iter().map(|(name, value)| (Some(name), value)), indent, text),
    }
}

fn list<'a>(items: impl Iterator<Item = (Option<&'a Reply>, &'a Reply)>, indent: usize, text: &mut String) {
    let begin = text.len();
    for (number, (name, value)) in (1..).zip(items) {
        if text.len() > LONGEST {
            return;
        }
        if number > 1 {
            text.push('\n');
            text.extend(std::iter::repeat_n(' ', indent));
        }
        let mut label = format!("{number}) ");
        if let Some(name) = name {
            write(name, 0, &mut label);
            label.push_str(" => ");
        }
        text.push_str(&label);
        write(value, indent + label.chars().count(), text);
    }
    if text.len() == begin {
        text.push_str("(empty)");
    }
}

/// A text in quotes, of which no more is escaped than can be shown.
fn quoted(said: &[u8]) -> String {
    let shown = said.get(..LONGEST).unwrap_or(said);
    format!("\"{}\"", escape(shown).replace('"', "\\\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bulk(text: &str) -> Reply {
        Reply::Bulk(text.into())
    }

    #[test]
    fn a_nested_reply_is_indented() {
        let inner = Reply::Array(vec![bulk("b\n"), Reply::Null]);
        let map = Reply::Map(vec![(bulk("k"), Reply::Int(2))]);
        let reply = Reply::Array(vec![bulk("a"), inner, map, Reply::Array(Vec::new())]);
        let expected = "1) \"a\"\n2) 1) \"b\\x0a\"\n   2) (nil)\n3) 1) \"k\" => (integer) 2\n4) (empty)";
        assert_eq!(text_of(&reply, false), expected);
        assert_eq!(text_of(&bulk("# Server\r\nport:1\r\n"), true), "# Server\nport:1");
    }

    #[test]
    fn a_long_reply_is_cut() {
        let long = bulk(&"é\n".repeat(LONGEST));
        for reply in [Reply::Array(vec![bulk("x"); LONGEST]), long.clone(), Reply::Array(vec![long.clone(); 3])] {
            let text = text_of(&reply, false);
            assert!(text.len() < LONGEST + 100 && text.ends_with("64 KB."), "{} bytes", text.len());
        }
        assert!(text_of(&long, true).len() < LONGEST + 100);
    }
}
