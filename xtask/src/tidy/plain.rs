//! Checks that each fact has a line and a name: STYLE.md, "One fact a line".

use proc_macro2::{Span, TokenStream, TokenTree};
use syn::parse::Parser;
use syn::punctuated::Punctuated;
use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{Block, Expr, ExprAssign, ExprField, ExprMethodCall, Local, Macro, Member, Pat, Token, Type, TypeTuple};

use super::Findings;
use super::source::{Source, Sources};

pub(super) fn check(sources: &Sources<'_>, found: &mut Findings) {
    for source in &sources.0 {
        Reader { source, found }.visit_file(&source.syntax);
    }
}

struct Reader<'a> {
    source: &'a Source<'a>,
    found: &'a mut Findings,
}

impl Reader<'_> {
    fn report(&mut self, span: Span, what: &str) {
        self.found.push(self.source.path, span.start().line, what);
    }

    /// Reads the parts of a macro's input that are ordinary code.
    fn visit_macro_input(&mut self, tokens: TokenStream) {
        if let Ok(arguments) = Punctuated::<Expr, Token![,]>::parse_terminated.parse2(tokens.clone()) {
            for argument in &arguments {
                self.visit_expr(argument);
            }
            return;
        }
        for token in tokens {
            let TokenTree::Group(group) = &token else { continue };
            match syn::parse2::<Block>(token.clone().into()) {
                Ok(block) => self.visit_block(&block),
                Err(_) => self.visit_macro_input(group.stream()),
            }
        }
    }
}

impl Visit<'_> for Reader<'_> {
    fn visit_local(&mut self, local: &Local) {
        // With `else`, the statement is a match on several values.
        if let Some(init) = &local.init
            && init.diverge.is_none()
            && matches!(*init.expr, Expr::Tuple(_))
            && is_tuple_pattern(&local.pat)
        {
            self.report(local.let_token.span, "one `let` binds several values; give each a line");
        }
        visit::visit_local(self, local);
    }

    fn visit_expr_assign(&mut self, assignment: &ExprAssign) {
        if matches!(*assignment.left, Expr::Tuple(_)) && matches!(*assignment.right, Expr::Tuple(_)) {
            self.report(assignment.span(), "one statement assigns several values; give each a line, or call swap");
        }
        visit::visit_expr_assign(self, assignment);
    }

    fn visit_expr_method_call(&mut self, call: &ExprMethodCall) {
        if call.method == "for_each" {
            self.report(call.method.span(), "for_each hides a side effect; write `for` or `if let`");
        }
        visit::visit_expr_method_call(self, call);
    }

    fn visit_expr_field(&mut self, access: &ExprField) {
        // `.0` alone is usually the content of a newtype. Only the compiler could tell it from the first part of a pair.
        if let Member::Unnamed(position) = &access.member {
            let is_nested = matches!(&*access.base, Expr::Field(outer) if matches!(outer.member, Member::Unnamed(_)));
            let is_test = self.source.is_test_line(position.span.start().line);
            if is_nested || position.index > 0 && !is_test {
                self.report(position.span, "a field is known only by its position; name it in a struct or a pattern");
            }
        }
        visit::visit_expr_field(self, access);
    }

    fn visit_type_tuple(&mut self, tuple: &TypeTuple) {
        let mut parts = TupleFinder::default();
        for part in &tuple.elems {
            parts.visit_type(part);
        }
        if parts.has_tuple {
            self.report(tuple.span(), "a tuple holds another one; declare a struct");
        }
    }

    fn visit_macro(&mut self, call: &Macro) {
        self.visit_macro_input(call.tokens.clone());
    }
}

fn is_tuple_pattern(pattern: &Pat) -> bool {
    match pattern {
        Pat::Type(typed) => is_tuple_pattern(&typed.pat),
        other => matches!(other, Pat::Tuple(_)),
    }
}

/// Finds a tuple other than `()` anywhere in a type.
#[derive(Default)]
struct TupleFinder {
    has_tuple: bool,
}

impl Visit<'_> for TupleFinder {
    fn visit_type(&mut self, part: &Type) {
        self.has_tuple |= matches!(part, Type::Tuple(tuple) if !tuple.elems.is_empty());
        visit::visit_type(self, part);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tidy::tree::Tree;

    fn findings(path: &str, statement: &str) -> usize {
        let text = format!("fn f() {{ {statement} }}");
        let tree = Tree::of(&[(path, &text)]);
        let mut found = Findings::default();
        let sources = Sources::parse(&tree, &mut found);
        assert_eq!(found.0, []);
        check(&sources, &mut found);
        found.0.len()
    }

    #[test]
    fn dense_statements_are_found_also_in_macros() {
        for statement in [
            "let (a, b) = (x, y);",
            "let (a, b): (u8, u8) = (x, y);",
            "(self.a, self.b) = (x, y);",
            "all.iter().for_each(|one| one.close());",
            "send(self.0.0);",
            "send(pair.1);",
            "let a: ((u8, u8), u8);",
            "let a: Vec<(u8, Option<(u8, u8)>)>;",
            "assert!(holds(|| { let (a, b) = (x, y); a == b }));",
            "proptest! { fn t(x in 0..9) { let (a, b) = (x, y); } }",
        ] {
            assert_eq!(findings("a/src/b.rs", statement), 1, "{statement}");
        }
    }

    #[test]
    fn matches_pairs_and_newtypes_pass() {
        for statement in [
            "let (Some(a), Some(b)) = (x, y) else { return };",
            "match (x, y) { _ => {} }",
            "let (start, end) = range();",
            "let pair = (x, y);",
            "send(offset.0);",
            "let a: (u8, Result<(), Error>);",
        ] {
            assert_eq!(findings("a/src/b.rs", statement), 0, "{statement}");
        }
        assert_eq!(findings("a/tests/b.rs", "assert_eq!(pair.1, 2);"), 0);
    }
}
