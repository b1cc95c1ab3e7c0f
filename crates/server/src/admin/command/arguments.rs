//! Reads the notation of `Spec::arguments`, for COMMAND DOCS and the reference.

use quorate_commands::Spec;
use quorate_resp::ReplyWriter;

use crate::admin::reply::Compound;

/// An argument, or a group of arguments.
#[derive(Debug, Default, PartialEq)]
struct Argument {
    name: &'static str,
    /// The text for people, if it is not the name.
    shown: Option<&'static str>,
    kind: &'static str,
    key: Option<i64>,
    token: Option<&'static str>,
    since: Option<&'static str>,
    deprecated: Option<&'static str>,
    flags: Vec<&'static str>,
    parts: Vec<Argument>,
}

/// The part of the notation that is not read yet.
struct Text(&'static str);

impl Text {
    /// Parses arguments up to their closing bracket, or to the end.
    fn arguments(&mut self) -> Vec<Argument> {
        let mut arguments = Vec::new();
        loop {
            self.0 = self.0.trim_start_matches([' ', '|']);
            if self.0.is_empty() || self.0.starts_with([')', '}']) {
                self.0 = self.0.get(1..).unwrap_or("");
                return arguments;
            }
            arguments.push(self.argument());
        }
    }

    fn argument(&mut self) -> Argument {
        let mut argument = Argument { name: self.word(), kind: "string", ..Argument::default() };
        while let Some(mark) = self.0.chars().next().filter(|mark| !mark.is_whitespace()) {
            self.0 = &self.0[mark.len_utf8()..];
            match mark {
                '=' => argument.kind = self.word(),
                '"' => argument.shown = Some(self.until('"')),
                '#' => argument.key = self.word().parse().ok(),
                '`' => argument.token = Some(self.until('`')),
                '@' => argument.since = Some(self.word()),
                '!' => argument.deprecated = Some(self.word()),
                '?' => argument.flags.push("optional"),
                '*' => argument.flags.push("multiple"),
                '+' => argument.flags.push("multiple_token"),
                '(' | '{' => {
                    argument.kind = if mark == '(' { "oneof" } else { "block" };
                    argument.parts = self.arguments();
                    break;
                }
                _ => break,
            }
        }
        if argument.kind == "token" {
            argument.kind = "pure-token";
        }
        argument
    }

    /// The text up to this mark, which is removed, too.
    fn until(&mut self, mark: char) -> &'static str {
        let (text, rest) = self.0.split_once(mark).unwrap_or((self.0, ""));
        self.0 = rest;
        text
    }

    /// The next name, number or version.
    fn word(&mut self) -> &'static str {
        let end = self.0.find([' ', '"', '=', '#', '`', '@', '!', '?', '*', '+', '(', '{']).unwrap_or(self.0.len());
        let (word, rest) = self.0.split_at(end);
        self.0 = rest;
        word
    }
}

/// Writes the arguments of this command.
pub(super) fn write(reply: &mut ReplyWriter<'_>, spec: &Spec) {
    let arguments = Text(spec.arguments).arguments();
    reply.array(arguments.len());
    for argument in arguments {
        argument.write(reply);
    }
}

/// The arguments of this command in the usual notation, such as `key [NX | XX]`.
pub fn syntax(spec: &Spec) -> String {
    let arguments = Text(spec.arguments).arguments();
    arguments.iter().map(Argument::syntax).collect::<Vec<_>>().join(" ")
}

impl Argument {
    fn syntax(&self) -> String {
        let parts: Vec<String> = self.parts.iter().map(Argument::syntax).collect();
        let has = |flag| self.flags.contains(&flag);
        let value = match self.kind {
            "pure-token" => None,
            "oneof" if has("optional") && self.token.is_none() => Some(parts.join(" | ")),
            "oneof" => Some(format!("<{}>", parts.join(" | "))),
            "block" => Some(parts.join(" ")),
            _ => Some(self.shown.unwrap_or(self.name).to_owned()),
        };
        let token = self.token.map(|token| if token.is_empty() { "\"\"" } else { token });
        let mut text = token.into_iter().chain(value.as_deref()).collect::<Vec<_>>().join(" ");
        if has("multiple") {
            let repeated = value.filter(|_| !has("multiple_token")).unwrap_or_else(|| text.clone());
            // A long group is easier to read once.
            text = if repeated.len() > 100 { format!("{text} ...") } else { format!("{text} [{repeated} ...]") };
        }
        if has("optional") { format!("[{text}]") } else { text }
    }

    fn write(&self, reply: &mut ReplyWriter<'_>) {
        let words = [("token", self.token), ("since", self.since), ("deprecated_since", self.deprecated)];
        let known = || words.iter().filter_map(|(name, word)| Some((name, (*word)?)));
        // Groups have no text of their own.
        let shown = self.parts.is_empty().then(|| self.shown.unwrap_or(self.name));
        let others = [shown.is_some(), self.key.is_some(), !self.flags.is_empty(), !self.parts.is_empty()];
        reply.map(2 + known().count() + others.into_iter().filter(|other| *other).count());
        reply.field("name").bulk(self.name.as_bytes());
        reply.field("type").bulk(self.kind.as_bytes());
        if let Some(text) = shown {
            reply.field("display_text").bulk(text.as_bytes());
        }
        if let Some(key) = self.key {
            reply.field("key_spec_index").int(key);
        }
        for (name, word) in known() {
            reply.field(name).bulk(word.as_bytes());
        }
        if !self.flags.is_empty() {
            super::describe::words(reply.field("flags"), &self.flags);
        }
        if !self.parts.is_empty() {
            reply.field("arguments").array(self.parts.len());
            for part in &self.parts {
                part.write(reply);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::command::every;
    use crate::data::table::Command;
    use quorate_commands::{Arity, Run};

    #[test]
    fn a_line_is_read_as_it_is_written() {
        let arguments =
            Text("key\"k\"=key#0 trim?{ strategy( max=token`MAX` | min=token`~`@6.2.0 ) count`LIMIT`?*+ } ip:port!1.0")
                .arguments();
        assert_eq!(arguments.len(), 3);
        assert_eq!((arguments[0].kind, arguments[0].key, arguments[0].shown), ("key", Some(0), Some("k")));
        let trim = &arguments[1];
        assert_eq!((trim.name, trim.kind, &trim.flags[..]), ("trim", "block", &["optional"][..]));
        let strategy = &trim.parts[0];
        assert_eq!((strategy.kind, strategy.parts.len()), ("oneof", 2));
        assert_eq!((strategy.parts[1].token, strategy.parts[1].since), (Some("~"), Some("6.2.0")));
        assert_eq!((trim.parts[1].token, trim.parts[1].flags.len()), (Some("LIMIT"), 3));
        assert_eq!((arguments[2].name, arguments[2].deprecated), ("ip:port", Some("1.0")));
    }

    #[test]
    fn every_command_that_needs_arguments_has_them_documented() {
        for Command { spec, full_name, .. } in every() {
            let (Arity::Exactly(count) | Arity::AtLeast(count)) = spec.arity;
            let needs_arguments =
                usize::from(count) > full_name.split('|').count() && !matches!(spec.run, Run::Container);
            // Redis doesn't document DEBUG either.
            assert!(!needs_arguments || full_name == "debug" || !spec.arguments.is_empty(), "{full_name}");
        }
    }
}
