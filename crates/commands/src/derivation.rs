//! A *derivation* replaces one key by a value that it makes from other keys: RENAME, COPY, and the commands that store a result.
//!
//! Its request is short, and its result may have any size. So the replication log has the request, even if the keys have several slots.

use crate::{Access, Args, Indices, Spec};

/// The keys of a derivation, as indices of its arguments.
#[derive(Debug, PartialEq, Eq)]
pub struct Derivation {
    pub destination: usize,
    pub inputs: Indices,
    /// It removes its only input, as RENAME does. Otherwise it changes no input.
    pub removes_input: bool,
}

impl Spec {
    /// `None` for other requests, and for those that read keys which they don't name.
    pub fn derivation(&self, args: Args<'_>) -> Option<Derivation> {
        let mut destinations = Indices::new();
        let mut inputs = Indices::new();
        let mut removes_input = false;
        for (keys, access) in self.keys {
            if access.overwrites() {
                keys.find(args, &mut destinations);
            } else if *access == Access::READ || *access == Access::READ_DELETE {
                keys.find(args, &mut inputs);
                removes_input |= access.writes();
            } else {
                return None;
            }
        }
        let [destination] = destinations[..] else { return None };
        if inputs.is_empty() || self.needs_exclusive(args) {
            return None;
        }
        Some(Derivation { destination, inputs, removes_input })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TABLE;

    fn shown(request: &str) -> Option<String> {
        let words = Vec::from_iter(request.split(' '));
        let bytes = Vec::from_iter(words.iter().map(|word| word.as_bytes()));
        let spec = TABLE.iter().find(|spec| spec.name == words[0]).unwrap();
        let Derivation { destination, inputs, removes_input } = spec.derivation(Args::new(&bytes))?;
        let inputs = String::from_iter(inputs.iter().map(|at| words[*at]));
        Some(format!("{} {} {inputs}", words[destination], if removes_input { "takes" } else { "reads" }))
    }

    #[test]
    fn a_derivation_has_one_destination_and_names_all_its_inputs() {
        for (request, expected) in [
            ("rename a d", "d takes a"),
            ("renamenx a d", "d takes a"),
            ("copy a d DB 1 REPLACE", "d reads a"),
            ("sdiffstore d a b", "d reads ab"),
            ("zunionstore d 2 d b WEIGHTS 1 2", "d reads db"),
            ("zrangestore d a 0 -1", "d reads a"),
            ("bitop OR d a b", "d reads ab"),
            ("sort a ALPHA STORE d", "d reads a"),
            ("georadius a 0 0 9 km STORE d", "d reads a"),
        ] {
            assert_eq!(shown(request).as_deref(), Some(expected), "{request}");
        }
        for request in
            ["set a 1", "mset a 1 b 2", "lmove a b LEFT LEFT", "smove a b m", "pfmerge a b", "sort a BY w* STORE d"]
        {
            assert_eq!(shown(request), None, "{request}");
        }
    }
}
