//! GEOSEARCH, GEOSEARCHSTORE and the GEORADIUS family: return or store the members around a position.

use quorate_values::listpack::Item;
use quorate_values::{ScoreBound, ScoreRange, Value, ZSet, ZSetView};

use super::GEO;
use super::earth::{Point, Shape};
use super::query::{Kind, Order, Query, answer_distance, answer_point};
use crate::Arity::AtLeast;
use crate::exec::as_zset;
use crate::{Access, Args, Class, CommandError, Exec, Flags, Keys, Outcome, Spec};

const COST: &str = "O(N+log(M)) for N members in the cells around the shape and M members of the sorted set";

/// GEORADIUS key longitude latitude radius unit [options] [STORE key | STOREDIST key]
pub(crate) static GEORADIUS: Spec =
    Spec::of(GEO, "georadius", AtLeast(6), |cx, args| search(cx, args, Kind::Radius { may_store: true }))
        .on_keys(
            Flags::GROWING.and(Flags::RETURNS_VALUES),
            &[
                (Keys::At(1), Access::READ),
                (Keys::After { word: "STORE", from: 6, many: false }, Access::OVERWRITE),
                (Keys::After { word: "STOREDIST", from: 6, many: false }, Access::OVERWRITE),
            ],
        )
        .replaced_by("6.2.0", "GEOSEARCH and GEOSEARCHSTORE with BYRADIUS")
        .complexity(COST)
        .summary("Finds the members within a radius around a position, and returns or stores them.")
        .arguments(
            "key=key#0 longitude=double latitude=double radius=double unit( m=token`M` | km=token`KM` | \
             ft=token`FT` | mi=token`MI` ) withcoord=token`WITHCOORD`? withdist=token`WITHDIST`? \
             withhash=token`WITHHASH`? count-block?{ count=integer`COUNT` any=token`ANY`@6.2.0? } order?( \
             asc=token`ASC` | desc=token`DESC` ) store?( storekey\"key\"=key#1`STORE` | \
             storedistkey\"key\"=key#2`STOREDIST` )",
        );

/// GEORADIUSBYMEMBER key member radius unit [options] [STORE key | STOREDIST key]
pub(crate) static GEORADIUSBYMEMBER: Spec =
    Spec::of(GEO, "georadiusbymember", AtLeast(5), |cx, args| search(cx, args, Kind::ByMember { may_store: true }))
        .on_keys(
            Flags::GROWING.and(Flags::RETURNS_VALUES),
            &[
                (Keys::At(1), Access::READ),
                (Keys::After { word: "STORE", from: 5, many: false }, Access::OVERWRITE),
                (Keys::After { word: "STOREDIST", from: 5, many: false }, Access::OVERWRITE),
            ],
        )
        .replaced_by("6.2.0", "GEOSEARCH and GEOSEARCHSTORE with BYRADIUS and FROMMEMBER")
        .complexity(COST)
        .summary("Finds the members within a radius around another member, and returns or stores them.")
        .arguments(
            "key=key#0 member radius=double unit( m=token`M` | km=token`KM` | ft=token`FT` | mi=token`MI` ) \
             withcoord=token`WITHCOORD`? withdist=token`WITHDIST`? withhash=token`WITHHASH`? count-block?{ \
             count=integer`COUNT` any=token`ANY`? } order?( asc=token`ASC` | desc=token`DESC` ) store?( \
             storekey\"key\"=key#1`STORE` | storedistkey\"key\"=key#2`STOREDIST` )",
        );

/// GEORADIUSBYMEMBER_RO key member radius unit [options]
pub(crate) static GEORADIUSBYMEMBER_RO: Spec =
    Spec::of(GEO, "georadiusbymember_ro", AtLeast(5), |cx, args| search(cx, args, Kind::ByMember { may_store: false }))
        .on_keys(Flags::READONLY, &[(Keys::At(1), Access::READ)])
        .since("3.2.10")
        .replaced_by("6.2.0", "GEOSEARCH with BYRADIUS and FROMMEMBER")
        .complexity(COST)
        .summary("Finds the members within a radius around another member.")
        .arguments(
            "key=key#0 member radius=double unit( m=token`M` | km=token`KM` | ft=token`FT` | mi=token`MI` ) \
             withcoord=token`WITHCOORD`? withdist=token`WITHDIST`? withhash=token`WITHHASH`? count-block?{ \
             count=integer`COUNT` any=token`ANY`? } order?( asc=token`ASC` | desc=token`DESC` )",
        );

/// GEORADIUS_RO key longitude latitude radius unit [options]
pub(crate) static GEORADIUS_RO: Spec =
    Spec::of(GEO, "georadius_ro", AtLeast(6), |cx, args| search(cx, args, Kind::Radius { may_store: false }))
        .on_keys(Flags::READONLY, &[(Keys::At(1), Access::READ)])
        .since("3.2.10")
        .replaced_by("6.2.0", "GEOSEARCH with BYRADIUS")
        .complexity(COST)
        .summary("Finds the members within a radius around a position.")
        .arguments(
            "key=key#0 longitude=double latitude=double radius=double unit( m=token`M` | km=token`KM` | \
             ft=token`FT` | mi=token`MI` ) withcoord=token`WITHCOORD`? withdist=token`WITHDIST`? \
             withhash=token`WITHHASH`? count-block?{ count=integer`COUNT` any=token`ANY`@6.2.0? } order?( \
             asc=token`ASC` | desc=token`DESC` )",
        );

/// GEOSEARCH key FROMMEMBER member | FROMLONLAT longitude latitude BYRADIUS radius unit | BYBOX width height unit
/// [ASC | DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]
///
/// In place of FROM... and BY..., BYPOLYGON count longitude latitude [longitude latitude ...] (from Valkey 9).
pub(crate) static GEOSEARCH: Spec = Spec::of(GEO, "geosearch", AtLeast(7), |cx, args| search(cx, args, Kind::Search))
    .on_keys(Flags::READONLY, &[(Keys::At(1), Access::READ)])
    .since("6.2.0")
    .complexity(COST)
    .summary("Finds the members within a circle, a box or a polygon.")
    .arguments(
        "key=key#0 from?( member`FROMMEMBER` | fromlonlat`FROMLONLAT`{ longitude=double latitude=double } ) \
             by( circle{ radius=double`BYRADIUS` unit( m=token`M` | km=token`KM` | ft=token`FT` | mi=token`MI` ) \
             } | box{ width=double`BYBOX` height=double unit( m=token`M` | km=token`KM` | ft=token`FT` | \
             mi=token`MI` ) } | polygon@9.0.0{ num-vertices=integer`BYPOLYGON` vertices*{ longitude=double \
             latitude=double } } ) order?( asc=token`ASC` | desc=token`DESC` ) count-block?{ count=integer`COUNT` \
             any=token`ANY`? } withcoord=token`WITHCOORD`? withdist=token`WITHDIST`? withhash=token`WITHHASH`?",
    );

/// GEOSEARCHSTORE destination key [options of GEOSEARCH except WITH...] [STOREDIST]
pub(crate) static GEOSEARCHSTORE: Spec =
    Spec::of(GEO, "geosearchstore", AtLeast(8), |cx, args| search(cx, args, Kind::SearchStore))
        .on_keys(Flags::GROWING, &[(Keys::At(1), Access::OVERWRITE), (Keys::At(2), Access::READ)])
        .since("6.2.0")
        .complexity(COST)
        .summary("Stores the members within a circle, a box or a polygon.")
        .arguments(
            "destination=key#0 source=key#1 from?( member`FROMMEMBER` | fromlonlat`FROMLONLAT`{ longitude=double \
             latitude=double } ) by( circle{ radius=double`BYRADIUS` unit( m=token`M` | km=token`KM` | \
             ft=token`FT` | mi=token`MI` ) } | box{ width=double`BYBOX` height=double unit( m=token`M` | \
             km=token`KM` | ft=token`FT` | mi=token`MI` ) } | polygon@9.0.0{ num-vertices=integer`BYPOLYGON` \
             vertices*{ longitude=double latitude=double } } ) order?( asc=token`ASC` | desc=token`DESC` ) \
             count-block?{ count=integer`COUNT` any=token`ANY`? } storedist=token`STOREDIST`?",
        );

/// A member within the shape.
struct Hit {
    member: Vec<u8>,
    score: f64,
    point: Point,
    /// In the unit of the search.
    distance: f64,
}

fn search(cx: &mut Exec<'_, '_>, args: Args<'_>, kind: Kind) -> Outcome {
    let source = if kind == Kind::SearchStore { args.at(2) } else { args.at(1) };
    let zset = as_zset(cx.keys.read(cx.db, source))?;
    let query = Query::parse(args, kind, zset)?;
    // If a request repeats STORE, only the first key is declared. Another key must not be written to.
    let spec = match kind {
        Kind::Radius { .. } => &GEORADIUS,
        Kind::ByMember { .. } => &GEORADIUSBYMEMBER,
        Kind::Search | Kind::SearchStore => &GEOSEARCHSTORE,
    };
    if query.store_at.is_some_and(|at| !spec.key_indices(args).contains(&at)) {
        return Err(CommandError::Syntax);
    }
    let hits = zset.map_or_else(Vec::new, |zset| find(zset, &query));
    match query.store_at {
        Some(at) => {
            let event = if kind == Kind::SearchStore { "geosearchstore" } else { "georadiusstore" };
            store(cx, args.at(at), hits, &query, event);
        }
        None => answer(cx, &query, &hits),
    }
    Ok(())
}

fn find(zset: &ZSet, query: &Query) -> Vec<Hit> {
    let enough = if query.any { query.count } else { usize::MAX };
    // A listpack has no index, so it is decoded once for all cells.
    let decoded = matches!(zset.view(), ZSetView::Listpack(_)).then(|| Vec::from_iter(zset.iter()));
    let hit = |(member, score): (Item<'_>, f64)| {
        let point = Point::of_cell(score as u64);
        let distance = query.shape.distance(query.middle, point)? / query.unit;
        Some(Hit { member: member.to_vec(), score, point, distance })
    };
    let mut hits = Vec::new();
    let mut before = None;
    for cell in query.shape.cells(query.middle) {
        // With a large shape, the neighbours on both sides may be the same cell.
        if before.replace(cell) == Some(cell) {
            continue;
        }
        let (first, behind) = cell.scores();
        let room = enough - hits.len();
        match &decoded {
            Some(members) => {
                let [start, end] = [first, behind].map(|bound| members.partition_point(|(_, score)| *score < bound));
                hits.extend(members[start..end].iter().copied().filter_map(hit).take(room));
            }
            None => {
                let range = ScoreRange { min: ScoreBound::Included(first), max: ScoreBound::Excluded(behind) };
                hits.extend(zset.range(zset.ranks_by_score(&range)).filter_map(hit).take(room));
            }
        }
    }
    match query.order {
        Order::None => {}
        Order::Ascending => hits.sort_by(|a, b| a.distance.total_cmp(&b.distance)),
        Order::Descending => hits.sort_by(|a, b| b.distance.total_cmp(&a.distance)),
    }
    if query.count > 0 {
        hits.truncate(query.count);
    }
    hits
}

fn answer(cx: &mut Exec<'_, '_>, query: &Query, hits: &[Hit]) {
    let extras = [query.with_distance, query.with_hash, query.with_place].into_iter().filter(|on| *on).count();
    let reply = &mut cx.reply;
    reply.array(hits.len());
    for hit in hits {
        if extras > 0 {
            reply.array(1 + extras);
        }
        reply.bulk(&hit.member);
        if query.with_distance {
            answer_distance(reply, hit.distance);
        }
        if query.with_hash {
            reply.int(hit.score as i64);
        }
        if query.with_place {
            answer_point(reply, hit.point);
        }
    }
}

fn store(cx: &mut Exec<'_, '_>, key: &[u8], hits: Vec<Hit>, query: &Query, event: &'static str) {
    let count = hits.len();
    let scored = hits.into_iter().map(|hit| (hit.member, if query.store_distances { hit.distance } else { hit.score }));
    let members: Vec<(Vec<u8>, f64)> = scored.collect();
    let told = matches!(query.shape, Shape::Polygon(_)).then(|| members.clone());
    match ZSet::from_members(members, &cx.settings.limits).filter(|zset| !zset.is_empty()) {
        Some(zset) => cx.store(key, Value::ZSet(Box::new(zset)), count, Class::ZSET, event),
        None => _ = cx.delete(key, cx.keys.scope().lazy.server_del),
    }
    if let Some(members) = told.filter(|_| !cx.effects.is_none()) {
        propagate_members(cx, key, &members);
    }
    cx.reply.count(count);
}

/// Propagates the stored members, for a search that older servers don't know.
fn propagate_members(cx: &mut Exec<'_, '_>, key: &[u8], members: &[(Vec<u8>, f64)]) {
    cx.propagate(&[b"DEL", key]);
    if members.is_empty() {
        return;
    }
    let scores: Vec<String> = members.iter().map(|(_, score)| score.to_string()).collect();
    let mut words: Vec<&[u8]> = vec![b"ZADD", key];
    for ((member, _), score) in members.iter().zip(&scores) {
        words.extend([score.as_bytes(), member]);
    }
    cx.propagate(&words);
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    fn sicily() -> Bench {
        let mut bench = Bench::new();
        bench.check("GEOADD {s} 13.361389 38.115556 Palermo 15.087269 37.502669 Catania", "2");
        bench.check("GEOADD {s} 12.758489 38.788135 edge1 17.241510 38.788135 edge2", "2");
        bench
    }

    #[test]
    fn members_are_found_in_circles_and_boxes() {
        sicily().script(
            "GEORADIUS {s} 15 37 200 km ASC => [Catania Palermo]
             GEORADIUS {s} 15 37 200 km WITHDIST WITHHASH COUNT 1 => [[Catania 56.4413 3479447370796909]]
             GEORADIUS_RO {s} 15 37 200 km DESC COUNT 1 => [Palermo]
             GEORADIUSBYMEMBER {s} Palermo 200 km => ~[Palermo Catania edge1]
             GEORADIUSBYMEMBER_RO {s} Palermo 1 m => [Palermo]
             GEORADIUSBYMEMBER {s} none 1 m => ERR could not decode requested zset member
             GEORADIUSBYMEMBER none x y z => []
             GEORADIUSBYMEMBER {s} none y z => ERR could not decode requested zset member
             GEOSEARCH {s} FROMMEMBER none BYRADIUS x m => ERR could not decode requested zset member
             GEOSEARCH {s} FROMLONLAT 15 37 BYBOX 400 400 km ASC => [Catania Palermo edge2 edge1]
             GEOSEARCH {s} FROMLONLAT 15 37 BYRADIUS 200 km ASC WITHCOORD COUNT 1 => [[Catania [15.08726745843887329 37.50266842333162032]]]
             GEOSEARCH {s} FROMMEMBER Palermo BYBOX 2 2 m => [Palermo]
             GEOSEARCH none FROMMEMBER Palermo BYBOX 2 2 m => []
             GEOSEARCH {s} FROMLONLAT 15 37 BYRADIUS 1000 km COUNT 2 ANY ASC => ~[edge1 Palermo]
             SET str v => OK
             GEOSEARCH str FROMMEMBER Palermo BYBOX 2 2 m => WRONGTYPE Operation against a key holding the wrong kind of value",
        );
    }

    #[test]
    fn members_are_found_in_polygons() {
        let mut bench = sicily();
        bench.script(
            "GEOSEARCH {s} BYPOLYGON 3 12 37 16 37 14 39 WITHDIST ASC => [[Palermo 74231.3029] [Catania 97789.7329]]
             GEOSEARCH {s} BYPOLYGON 5 12 37 16 37 14 37.5 16 39 12 39 ASC => [Palermo edge1]
             GEOSEARCH none BYPOLYGON 3 12 37 16 37 14 39 => []
             GEOSEARCH {s} BYPOLYGON x 12 37 16 37 14 39 => ERR invalid number of vertices
             GEOSEARCH {s} BYPOLYGON 2 12 37 16 37 ASC => ERR GEOSEARCH BYPOLYGON must have at least 3 vertices
             GEOSEARCH {s} BYPOLYGON 3 12 37 16 37 14 => ERR GEOSEARCH BYPOLYGON must have at least 3 vertices
             GEOSEARCH {s} BYPOLYGON 3 12 37 16 37 14 x => ERR value is not a valid float
             GEOSEARCH {s} BYPOLYGON 3 12 37 16 37 14 39 FROMMEMBER Palermo => ERR syntax error
             GEOSEARCH {s} FROMMEMBER Palermo BYPOLYGON 3 12 37 16 37 14 39 => ERR syntax error
             GEORADIUS {s} 15 37 1 m BYPOLYGON 3 12 37 16 37 14 39 => ERR syntax error",
        );
        bench.check("GEOSEARCHSTORE {s}d {s} BYPOLYGON 3 12 37 16 37 14 39", "2").notifies("geosearchstore {s}d");
        bench.propagates("DEL {s}d; ZADD {s}d 3479099956230698 Palermo 3479447370796909 Catania");
        bench.check("GEOSEARCHSTORE {s}d {s} BYPOLYGON 3 0 0 1 0 1 1", "0").propagates("DEL {s}d");
        bench.check("GEOSEARCHSTORE {s}d {s} BYPOLYGON 3 0 0 1 0 1 1", "0").propagates("");
    }

    #[test]
    fn requests_that_make_no_sense_are_refused() {
        sicily().script(
            "GEORADIUS {s} 15 37 x km => ERR need numeric radius
             GEORADIUS {s} 15 37 -1 km => ERR radius cannot be negative
             GEORADIUS {s} 15 37 1 feet => ERR unsupported unit provided. please use M, KM, FT, MI
             GEORADIUS {s} 15 97 1 m => ERR invalid longitude,latitude pair 15.000000,97.000000
             GEORADIUS {s} 15 37 1 m COUNT 0 => ERR COUNT must be > 0
             GEORADIUS {s} 15 37 1 m ANY => ERR the ANY argument requires COUNT argument
             GEORADIUS {s} 15 37 1 m STORE {s}a STORE {s}b => ERR syntax error
             GEORADIUS {s} 15 37 1 m STORE STOREDIST STOREDIST {s}b => ERR syntax error
             GEORADIUS_RO {s} 15 37 1 m STORE {s}d => ERR syntax error
             GEOSEARCH {s} FROMLONLAT 15 37 FROMMEMBER a BYRADIUS 1 m => ERR syntax error
             GEOSEARCH {s} BYRADIUS 1 m COUNT 1 => ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for GEOSEARCH
             GEOSEARCH {s} FROMLONLAT 15 37 ASC COUNT 2 => ERR exactly one of BYRADIUS and BYBOX can be specified for GEOSEARCH
             GEOSEARCH {s} FROMLONLAT 15 37 BYBOX x 1 m => ERR need numeric width
             GEOSEARCH {s} FROMLONLAT 15 37 BYBOX 1 x m => ERR need numeric height
             GEOSEARCH {s} FROMLONLAT 15 37 BYBOX 1 -1 m => ERR height or width cannot be negative
             GEOSEARCH {s} FROMLONLAT 15 37 BYRADIUS 1 m STOREDIST => ERR syntax error",
        );
    }

    #[test]
    fn what_is_stored_is_members_and_nothing_else() {
        let refusal =
            |name: &str| format!("ERR {name} is not compatible with WITHDIST, WITHHASH and WITHCOORD options");
        sicily()
            .check("GEORADIUS {s} 15 37 1 m WITHDIST STORE {s}d", &refusal("STORE option in GEORADIUS"))
            .check("GEOSEARCHSTORE {s}d {s} FROMLONLAT 15 37 BYRADIUS 1 m WITHDIST", &refusal("GEOSEARCHSTORE"));
    }

    #[test]
    fn what_is_found_may_be_stored() {
        let mut bench = sicily();
        bench.check("GEORADIUS {s} 15 37 200 km STORE {s}d", "2").propagates("GEORADIUS {s} 15 37 200 km STORE {s}d");
        bench.notifies("georadiusstore {s}d").check("ZRANGE {s}d 0 -1", "[Palermo Catania]");
        bench.check("GEOSEARCHSTORE {s}d {s} FROMLONLAT 15 37 BYRADIUS 200 km STOREDIST", "2");
        bench.notifies("geosearchstore {s}d").check("ZSCORE {s}d Catania", "56.4412578701582");
        bench.check("GEOSEARCHSTORE {s}d {s} FROMLONLAT 0 0 BYRADIUS 1 m", "0").notifies("del {s}d");
        bench.propagates("GEOSEARCHSTORE {s}d {s} FROMLONLAT 0 0 BYRADIUS 1 m").check("EXISTS {s}d", "0");
        bench.check("GEORADIUS none{s} 0 0 1 m STORE {s}d", "0").propagates("").notifies("");
    }
}
