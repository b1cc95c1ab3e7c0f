//! The one reader of the text of INFO: lines of `name:value` in sections.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Line<'t> {
    Section { title: &'t str },
    Field { name: &'t str, value: &'t str },
}

/// Leaves out all other lines.
pub fn lines(text: &str) -> impl Iterator<Item = Line<'_>> {
    text.lines().filter_map(|line| match line.strip_prefix("# ") {
        Some(title) => Some(Line::Section { title }),
        None => line.trim_end().split_once(':').map(|(name, value)| Line::Field { name, value }),
    })
}

/// Each name with its value, in their original order.
pub fn fields(text: &str) -> impl Iterator<Item = (&str, &str)> {
    lines(text).filter_map(|line| match line {
        Line::Field { name, value } => Some((name, value)),
        Line::Section { .. } => None,
    })
}

pub fn field<'t>(text: &'t str, name: &str) -> Option<&'t str> {
    fields(text).find(|(other, _)| *other == name).map(|(_, value)| value)
}

/// A part of a value such as `ip=127.0.0.1,port=1,lag=0`. The part ends at the next comma.
pub fn part<'t>(value: &'t str, name: &str) -> Option<&'t str> {
    value.split(',').find_map(|part| part.strip_prefix(name)?.strip_prefix('='))
}
