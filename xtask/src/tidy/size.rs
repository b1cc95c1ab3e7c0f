//! Limits functions to 70 lines, and files to 800 lines without tests.
//!
//! A function that consists of one `match` on a closed enum is as long as the enum requires. `xtask/ratchet.txt` can exempt such a
//! dispatcher by name, if its arms are short and the rest of it is as short as any function.

use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{Block, ExprMatch, ImplItemFn, ItemFn, ItemImpl, ItemTrait, Signature, TraitItemFn, Type};

use super::Findings;
use super::source::Sources;
use super::tree::Tree;

const RATCHET: &str = "xtask/ratchet.txt";
const FUNCTION: usize = 70;
const FILE: usize = 800;
/// Most lines of one arm in a dispatcher.
const ARM: usize = 10;

/// A function that exceeds the limit.
struct Oversized {
    name: String,
    line: usize,
    lines: usize,
    /// Whether it qualifies as a dispatcher.
    is_dispatcher: bool,
}

pub(super) fn check(tree: &Tree, sources: &Sources<'_>, found: &mut Findings) {
    let entries = Vec::from_iter(tree.get(RATCHET).unwrap_or_default().lines());
    let mut needed = Vec::new();
    for source in &sources.0 {
        let path = source.path;
        let lines = source.product_lines();
        if lines > FILE {
            found.push(path, 0, format!("{lines} lines without tests, more than {FILE}"));
        }
        let mut functions = Functions::default();
        functions.visit_file(&source.syntax);
        for Oversized { name, line, lines, is_dispatcher } in functions.oversized {
            let entry = format!("dispatcher {path} {name}");
            if !entries.contains(&entry.as_str()) {
                found.push(path, line, format!("{name} has {lines} lines, more than {FUNCTION}"));
            } else if !is_dispatcher {
                let why = format!("beside its match it has more than {FUNCTION} lines, or an arm has more than {ARM}");
                found.push(path, line, format!("{name} is not a dispatcher: {why}"));
            }
            needed.push(entry);
        }
    }
    for (line, entry) in (1..).zip(entries) {
        if !entry.is_empty() && !entry.starts_with('#') && !needed.iter().any(|needed| needed == entry) {
            found.push(RATCHET, line, "nothing needs this entry");
        }
    }
}

/// Visits the functions of a file, including nested ones.
#[derive(Default)]
struct Functions {
    /// `Type::` or `<Type as Trait>::` inside of an impl or a trait; otherwise empty.
    scope: String,
    oversized: Vec<Oversized>,
}

impl Functions {
    fn measure(&mut self, signature: &Signature, block: &Block) {
        let line = signature.span().start().line;
        let lines = lines_of(line, block.span().end().line);
        if lines > FUNCTION {
            let name = format!("{}{}", self.scope, signature.ident);
            self.oversized.push(Oversized { name, line, lines, is_dispatcher: is_dispatcher(lines, block) });
        }
    }

    fn within(&mut self, scope: String, walk: impl FnOnce(&mut Self)) {
        let outer = std::mem::replace(&mut self.scope, scope);
        walk(self);
        self.scope = outer;
    }
}

impl<'ast> Visit<'ast> for Functions {
    fn visit_item_fn(&mut self, item: &'ast ItemFn) {
        self.measure(&item.sig, &item.block);
        visit::visit_item_fn(self, item);
    }

    fn visit_impl_item_fn(&mut self, item: &'ast ImplItemFn) {
        self.measure(&item.sig, &item.block);
        visit::visit_impl_item_fn(self, item);
    }

    fn visit_trait_item_fn(&mut self, item: &'ast TraitItemFn) {
        if let Some(block) = &item.default {
            self.measure(&item.sig, block);
        }
        visit::visit_trait_item_fn(self, item);
    }

    fn visit_item_impl(&mut self, item: &'ast ItemImpl) {
        let name = match &*item.self_ty {
            Type::Path(path) => path.path.segments.last().map(|segment| segment.ident.to_string()),
            _ => None,
        };
        let name = name.unwrap_or_else(|| "_".to_owned());
        let implemented = item.trait_.as_ref().and_then(|(path, _)| path.segments.last());
        let scope = match implemented {
            Some(segment) => format!("<{name} as {}>::", segment.ident),
            None => format!("{name}::"),
        };
        self.within(scope, |functions| visit::visit_item_impl(functions, item));
    }

    fn visit_item_trait(&mut self, item: &'ast ItemTrait) {
        self.within(format!("{}::", item.ident), |functions| visit::visit_item_trait(functions, item));
    }
}

fn lines_of(first: usize, last: usize) -> usize {
    last + 1 - first
}

/// Whether the function is short, except for one `match` with short arms.
fn is_dispatcher(lines: usize, block: &Block) -> bool {
    let mut widest = WidestMatch::default();
    widest.visit_block(block);
    lines - widest.lines <= FUNCTION && widest.longest_arm <= ARM
}

#[derive(Default)]
struct WidestMatch {
    lines: usize,
    longest_arm: usize,
}

impl<'ast> Visit<'ast> for WidestMatch {
    fn visit_expr_match(&mut self, expression: &'ast ExprMatch) {
        let span = expression.span();
        let lines = lines_of(span.start().line, span.end().line);
        if lines > self.lines {
            let arm = |arm: &syn::Arm| lines_of(arm.span().start().line, arm.span().end().line);
            *self = WidestMatch { lines, longest_arm: expression.arms.iter().map(arm).max().unwrap_or(0) };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A function with this number of lines.
    fn function(head: &str, lines: usize) -> String {
        format!("{head} {{\n{}}}\n", "    x();\n".repeat(lines - 2))
    }

    fn findings(files: &[(&str, &str)]) -> Vec<String> {
        let tree = Tree::of(files);
        let mut found = Findings::default();
        let sources = Sources::parse(&tree, &mut found);
        check(&tree, &sources, &mut found);
        found.0.into_iter().map(|violation| violation.to_string()).collect()
    }

    #[test]
    fn functions_of_every_kind_are_measured_without_their_comments() {
        let methods = format!(
            "impl<T> Trait for a::B<T> {{\n{}}}\nimpl B {{\n{}}}\n",
            function("fn c()", 71),
            function("fn d()", 71)
        );
        let text = format!(
            "//! x\n/// Doc.\n#[inline]\n{}{}{methods}",
            function("fn a()", 70),
            function("pub async fn b()", 71)
        );
        let found = findings(&[("a.rs", &text)]);
        let names: Vec<&str> = found.iter().map(|line| line.split(' ').nth(1).unwrap()).collect();
        assert_eq!(found.len(), 3, "{found:?}");
        assert_eq!(names, ["b", "<B", "B::d"]);
        assert!(found[1].contains("<B as Trait>::c has 71 lines, more than 70"), "{found:?}");
        assert!(found[0].starts_with("a.rs:74:"), "{found:?}");
    }

    #[test]
    fn tests_do_not_count_in_the_size_of_a_file() {
        let text = |lines: usize| {
            format!("//! x\n{}#[cfg(test)]\nmod tests {{\n{}}}\n", "\n".repeat(lines - 1), "\n".repeat(500))
        };
        assert_eq!(findings(&[("a.rs", &text(800))]), [""; 0]);
        assert_eq!(findings(&[("a.rs", &text(801))]), ["a.rs: 801 lines without tests, more than 800"]);
    }

    #[test]
    fn a_dispatcher_is_exempt_while_its_arms_are_short() {
        let arms = |lines: usize| {
            format!("        A => {{\n{}        }}\n", "            x();\n".repeat(lines - 2)).repeat(20)
        };
        let text = |lines| format!("//! x\nfn run() {{\n    match e {{\n{}    }}\n}}\n", arms(lines));
        let with = |text: &str| findings(&[("a.rs", text), (RATCHET, "dispatcher a.rs run\n")]);
        assert_eq!(with(&text(10)), [""; 0]);
        assert!(with(&text(11))[0].contains("not a dispatcher"));
        assert!(with(&format!("//! x\n{}", function("fn run()", 71)))[0].contains("not a dispatcher"));
        assert!(with("//! x\nfn run() {}\n")[0].contains("nothing needs this entry"));
    }
}
