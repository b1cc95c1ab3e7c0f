//! HRANDFIELD: random fields of a hash.

use quorate_resp::{Protocol, ReplyWriter};
use quorate_values::listpack::Item;

use super::HASH;
use crate::Arity::AtLeast;
use crate::exec::{answer_item, as_hash};
use crate::sample::{Count, distinct, draw_distinct, pick, repeat};
use crate::{Access, Args, Exec, Flags, Keys, Outcome, Spec};

/// HRANDFIELD key [count [WITHVALUES]]
pub(crate) static HRANDFIELD: Spec = Spec::of(HASH, "hrandfield", AtLeast(2), hrandfield)
    .on_keys(Flags::READONLY, &[(Keys::At(1), Access::READ)])
    .with_tips(&["nondeterministic_output"])
    .since("6.2.0")
    .complexity("O(N) for N fields returned")
    .summary("Returns one or more fields of a hash, chosen at random.")
    .arguments("key=key#0 options?{ count=integer withvalues=token`WITHVALUES`? }");

fn hrandfield(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let request = Count::parse_with(args, "WITHVALUES")?;
    let rng = &cx.keys.scope().rng;
    let hash = as_hash(cx.keys.read(cx.db, args.at(1)))?;
    let mut rng = rng.borrow_mut();
    let Some((count, values)) = request else {
        answer_item(&mut cx.reply, hash.and_then(|hash| hash.random(&mut rng)).map(|(field, _)| field));
        return Ok(());
    };
    let Some(hash) = hash else {
        cx.reply.array(0);
        return Ok(());
    };
    let amount = count.among(hash.len());
    let nested = values && cx.reply.protocol() == Protocol::Resp3;
    cx.reply.array(if values && !nested { amount * 2 } else { amount });
    let answer = |reply: &mut ReplyWriter<'_>, (field, value): (Item<'_>, Item<'_>)| {
        if nested {
            reply.array(2);
        }
        reply.bulk(field.text(&mut itoa::Buffer::new()));
        if values {
            reply.bulk(value.text(&mut itoa::Buffer::new()));
        }
    };
    match count {
        Count::Repeating(_) => repeat(&mut cx.reply, cx.settings.max_string, amount, |reply| {
            answer(reply, hash.random(&mut rng).expect("a hash has at least one field"));
        })?,
        Count::Distinct(_) if hash.is_cheap_to_draw(amount) => {
            for element in draw_distinct(amount, || hash.random(&mut rng), |(field, _)| *field) {
                answer(&mut cx.reply, element);
            }
        }
        Count::Distinct(_) => {
            for element in pick(hash.iter(), &distinct(hash.len(), amount, &mut rng)) {
                answer(&mut cx.reply, element);
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_resp::Protocol;

    use crate::testing::Bench;

    #[test]
    fn fields_are_chosen_as_the_count_says() {
        let mut bench = Bench::new();
        bench.script(
            "HSET h a 1 b 2 c 3 => 3
             HRANDFIELD h 5 => [a b c]
             HRANDFIELD h 3 WITHVALUES => [a 1 b 2 c 3]
             HRANDFIELD h 0 => []
             HRANDFIELD none => nil
             HRANDFIELD none 3 => []
             HRANDFIELD h 1 FOO => ERR syntax error
             HRANDFIELD h x => ERR value is not an integer or out of range
             HRANDFIELD h 9223372036854775806 WITHVALUES => ERR value is out of range
             SET s v => OK
             HRANDFIELD s => WRONGTYPE Operation against a key holding the wrong kind of value",
        );
        let seen: std::collections::HashSet<String> = (0..50).map(|_| bench.run("HRANDFIELD h")).collect();
        assert_eq!(seen.len(), 3);
        assert_eq!(bench.run("HRANDFIELD h -10").split_whitespace().count(), 10);
        bench.protocol = Protocol::Resp3;
        bench.check("HRANDFIELD h 3 WITHVALUES", "[[a 1] [b 2] [c 3]]");
    }
}
