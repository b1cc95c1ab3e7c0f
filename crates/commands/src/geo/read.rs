//! GEOADD, GEOPOS, GEOHASH and GEODIST: store and read positions.

use quorate_values::ZSet;

use super::earth::Point;
use super::{GEO, meters, place};
use crate::Arity::AtLeast;
use crate::exec::as_zset;
use crate::{Access, Args, CommandError, Exec, Flags, Keys, Outcome, Spec, sorted_set};

/// GEOADD key [NX | XX] [CH] longitude latitude member [longitude latitude member ...]
pub(crate) static GEOADD: Spec = Spec::of(GEO, "geoadd", AtLeast(5), geoadd)
    .on_keys(Flags::GROWING, &[(Keys::At(1), Access::UPDATE)])
    .complexity("O(log(N)) for each position, with N members in the sorted set")
    .summary("Adds members with longitude and latitude to a sorted set, or moves them.")
    .arguments(
        "key=key#0 condition@6.2.0?( nx=token`NX` | xx=token`XX` ) change=token`CH`@6.2.0? data*{ \
             longitude=double latitude=double member }",
    );

/// GEODIST key member1 member2 [M | KM | FT | MI]
pub(crate) static GEODIST: Spec = Spec::of(GEO, "geodist", AtLeast(4), geodist)
    .on_keys(Flags::READONLY, &[(Keys::At(1), Access::READ)])
    .also(Flags::SAME_AT_REPLICAS)
    .summary("Returns the distance between two members of a sorted set.")
    .arguments("key=key#0 member1 member2 unit?( m=token`M` | km=token`KM` | ft=token`FT` | mi=token`MI` )");

/// GEOHASH key [member ...]
pub(crate) static GEOHASH: Spec = Spec::of(GEO, "geohash", AtLeast(2), geohash)
    .on_keys(Flags::READONLY, &[(Keys::At(1), Access::READ)])
    .complexity("O(1) for each member")
    .also(Flags::SAME_AT_REPLICAS)
    .summary("Returns the positions of members as geohash strings.")
    .arguments("key=key#0 member?*");

/// GEOPOS key [member ...]
pub(crate) static GEOPOS: Spec = Spec::of(GEO, "geopos", AtLeast(2), geopos)
    .on_keys(Flags::READONLY, &[(Keys::At(1), Access::READ)])
    .complexity("O(1) for each member")
    .also(Flags::SAME_AT_REPLICAS)
    .summary("Returns the longitude and latitude of members.")
    .arguments("key=key#0 member?*");

fn geoadd(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let is_option = |at: &usize| ["NX", "XX", "CH"].iter().any(|option| args.is(*at, option));
    let first = 2 + (2..args.len()).take_while(is_option).count();
    let has = |option| (2..first).any(|at| args.is(at, option));
    let places = args.from(first);
    if !places.len().is_multiple_of(3) || has("NX") && has("XX") {
        return Err(CommandError::Syntax);
    }
    // From here on the command is a ZADD, and replicas get it as such.
    let mut scores = Vec::with_capacity(places.len() / 3);
    for triple in places.as_chunks::<3>().0 {
        scores.push(place(triple[0], triple[1])?.cell().to_string());
    }
    let mut words: Vec<&[u8]> = vec![b"ZADD"];
    words.extend_from_slice(&args.words()[1..first]);
    for (score, triple) in scores.iter().zip(places.as_chunks::<3>().0) {
        words.extend([score.as_bytes(), triple[2]]);
    }
    sorted_set::write::zadd(cx, Args::new(&words))?;
    if cx.effects.is_verbatim() {
        cx.propagate(&words);
    }
    Ok(())
}

/// The position of a member; `None` if there is no such member.
pub(super) fn position(zset: &ZSet, member: &[u8]) -> Option<Point> {
    zset.score(member).map(|score| Point::of_cell(score as u64))
}

fn geohash(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let zset = as_zset(cx.keys.read(cx.db, args.at(1)))?;
    cx.reply.array(args.len() - 2);
    for member in args.from(2) {
        match zset.and_then(|zset| position(zset, member)) {
            Some(point) => cx.reply.bulk(&point.geohash()),
            None => cx.reply.null(),
        }
    }
    Ok(())
}

fn geopos(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let zset = as_zset(cx.keys.read(cx.db, args.at(1)))?;
    cx.reply.array(args.len() - 2);
    for member in args.from(2) {
        match zset.and_then(|zset| position(zset, member)) {
            Some(point) => super::query::answer_point(&mut cx.reply, point),
            None => cx.reply.null_array(),
        }
    }
    Ok(())
}

fn geodist(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let unit = match args.len() {
        4 => 1.0,
        5 => meters(args.at(4))?,
        _ => return Err(CommandError::Syntax),
    };
    let zset = as_zset(cx.keys.read(cx.db, args.at(1)))?;
    let point = |index: usize| zset.and_then(|zset| position(zset, args.at(index)));
    match (point(2), point(3)) {
        (Some(from), Some(to)) => super::query::answer_distance(&mut cx.reply, from.distance(to) / unit),
        _ => cx.reply.null(),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_resp::Protocol;

    use crate::testing::Bench;

    #[test]
    fn places_are_scores_and_come_back() {
        let mut bench = Bench::new();
        bench.check("GEOADD s 13.361389 38.115556 Palermo 15.087269 37.502669 Catania", "2").notifies("zadd s");
        bench.propagates("ZADD s 3479099956230698 Palermo 3479447370796909 Catania");
        bench.check("GEOADD s CH XX 13.361389 38.2 Palermo", "1").propagates("ZADD s CH XX 3479101030759983 Palermo");
        bench.check("GEOADD s NX 13.361389 38.115556 Palermo", "0").propagates("");
        bench.check("GEOADD s 13.361389 38.115556 Palermo", "0");
        bench.script(
            "ZSCORE s Palermo => 3479099956230698
             GEODIST s Palermo Catania => 166274.1516
             GEODIST s Palermo Catania KM => 166.2742
             GEODIST s Palermo Catania mi => 103.3182
             GEODIST s Palermo none => nil
             GEODIST none Palermo Catania => nil
             GEODIST s Palermo Catania lines => ERR unsupported unit provided. please use M, KM, FT, MI
             GEODIST s Palermo Catania m m => ERR syntax error
             GEOHASH s Palermo none Catania => [sqc8b49rny0 nil sqdtr74hyu0]
             GEOHASH none Palermo => [nil]
             GEOHASH s => []
             GEOPOS s Palermo none => [[13.36138933897018433 38.11555639549629859] nil]
             GEOPOS none Palermo => [nil]
             GEOADD s 200 10 x => ERR invalid longitude,latitude pair 200.000000,10.000000
             GEOADD s x 10 x => ERR value is not a valid float
             GEOADD s NX XX 1 1 x => ERR syntax error
             GEOADD s 1 1 x 1 => ERR syntax error
             SET str v => OK
             GEOADD str 1 1 x => WRONGTYPE Operation against a key holding the wrong kind of value
             GEOPOS str x => WRONGTYPE Operation against a key holding the wrong kind of value",
        );
        bench.protocol = Protocol::Resp3;
        bench.check("GEOPOS s Palermo", "[[Double(13.361389338970184) Double(38.1155563954963)]]");
    }
}
