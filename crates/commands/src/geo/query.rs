//! Parses the arguments of searches, and writes positions and distances to replies.

use quorate_resp::ReplyWriter;
use quorate_values::{ZSet, parse_double, write_double_fixed};

use super::earth::{Point, Shape};
use super::read::position;
use super::{meters, place};
use crate::{Args, CommandError, Outcome};

/// The search commands, as far as their arguments differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Radius { may_store: bool },
    ByMember { may_store: bool },
    Search,
    SearchStore,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Order {
    #[default]
    None,
    Ascending,
    Descending,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Query {
    /// The center of the search.
    pub(super) middle: Point,
    pub(super) shape: Shape,
    /// The unit of distances in the reply, in meters.
    pub(super) unit: f64,
    pub(super) order: Order,
    /// Maximum number of members; 0 is no limit.
    pub(super) count: usize,
    /// Whether to take the first members found, and not the nearest (ANY).
    pub(super) any: bool,
    pub(super) with_distance: bool,
    pub(super) with_hash: bool,
    pub(super) with_place: bool,
    /// Index of the destination key among the arguments. `None` if the result is not stored.
    pub(super) store_at: Option<usize>,
    /// Whether the scores of the stored members are distances, and not geohashes.
    pub(super) store_distances: bool,
}

/// Parses a length. Errors call it `word`.
fn length(text: &[u8], word: &str) -> Outcome<f64> {
    parse_double(text).ok_or_else(|| CommandError::Text(format!("ERR need numeric {word}").into()))
}

fn circle(radius: &[u8], unit: &[u8]) -> Outcome<(Shape, f64)> {
    let radius = length(radius, "radius")?;
    if radius < 0.0 {
        return Err(CommandError::text("ERR radius cannot be negative"));
    }
    let unit = meters(unit)?;
    Ok((Shape::Circle { radius: radius * unit }, unit))
}

fn rectangle(width: &[u8], height: &[u8], unit: &[u8]) -> Outcome<(Shape, f64)> {
    let width = length(width, "width")?;
    let height = length(height, "height")?;
    if width < 0.0 || height < 0.0 {
        return Err(CommandError::text("ERR height or width cannot be negative"));
    }
    let unit = meters(unit)?;
    Ok((Shape::Box { width: width * unit, height: height * unit }, unit))
}

/// Parses the number of vertices at `at`, and the vertices after it.
fn vertices(args: Args<'_>, at: usize) -> Outcome<Vec<Point>> {
    const COUNT: CommandError = CommandError::text("ERR invalid number of vertices");
    const FEW: CommandError = CommandError::text("ERR GEOSEARCH BYPOLYGON must have at least 3 vertices");
    let count = args.int(at).ok().and_then(|count| i32::try_from(count).ok()).ok_or(COUNT)?;
    let places = args.from(at + 1).get(..2 * count.max(0) as usize).filter(|_| count >= 3).ok_or(FEW)?;
    places.as_chunks::<2>().0.iter().map(|pair| place(pair[0], pair[1])).collect()
}

/// The position of a member. Without a key nothing can be found, so the position doesn't matter.
fn member(zset: Option<&ZSet>, name: &[u8]) -> Outcome<Point> {
    const MISSING: CommandError = CommandError::text("ERR could not decode requested zset member");
    zset.map_or(Ok(Point::default()), |zset| position(zset, name).ok_or(MISSING))
}

/// A search while its arguments are parsed: its command, its sorted set, and the required parts so far.
struct Draft<'z> {
    kind: Kind,
    zset: Option<&'z ZSet>,
    middle: Option<Point>,
    shape: Option<(Shape, f64)>,
}

impl Query {
    /// Parses the arguments of a search in `zset`, which is `None` if the key doesn't exist.
    pub(super) fn parse(args: Args<'_>, kind: Kind, zset: Option<&ZSet>) -> Outcome<Query> {
        let mut draft = Draft { kind, zset, middle: None, shape: None };
        let mut at = match kind {
            Kind::Radius { .. } => {
                draft.middle = Some(place(args.at(2), args.at(3))?);
                draft.shape = Some(circle(args.at(4), args.at(5))?);
                6
            }
            Kind::ByMember { .. } => {
                draft.middle = Some(member(zset, args.at(2))?);
                // Without a key, Redis and Valkey don't look at the radius either.
                draft.shape = Some(match zset {
                    Some(_) => circle(args.at(3), args.at(4))?,
                    None => (Shape::default(), 1.0),
                });
                5
            }
            Kind::Search => 2,
            Kind::SearchStore => 3,
        };
        let mut query = Query { store_at: (kind == Kind::SearchStore).then_some(1), ..Query::default() };
        while at < args.len() {
            at += query.option(args, at, &mut draft)?;
        }
        query.check(args, draft)?;
        if query.count > 0 && query.order == Order::None && !query.any {
            query.order = Order::Ascending;
        }
        Ok(query)
    }

    /// Reads the option at `at`, and returns its number of arguments.
    fn option(&mut self, args: Args<'_>, at: usize, draft: &mut Draft<'_>) -> Outcome<usize> {
        let Draft { kind, zset, .. } = *draft;
        let left = args.len() - at - 1;
        let searches = matches!(kind, Kind::Search | Kind::SearchStore);
        let may_store = matches!(kind, Kind::Radius { may_store: true } | Kind::ByMember { may_store: true });
        let is = |word: &str| args.is(at, word);
        if is("WITHDIST") {
            self.with_distance = true;
        } else if is("WITHHASH") {
            self.with_hash = true;
        } else if is("WITHCOORD") {
            self.with_place = true;
        } else if is("ANY") {
            self.any = true;
        } else if is("ASC") {
            self.order = Order::Ascending;
        } else if is("DESC") {
            self.order = Order::Descending;
        } else if is("STOREDIST") && kind == Kind::SearchStore {
            self.store_distances = true;
        } else if is("COUNT") && left >= 1 {
            const COUNT: CommandError = CommandError::text("ERR COUNT must be > 0");
            self.count = usize::try_from(args.int(at + 1)?).ok().filter(|&count| count > 0).ok_or(COUNT)?;
            return Ok(2);
        } else if may_store && left >= 1 && (is("STORE") || is("STOREDIST")) {
            self.store_at = Some(at + 1);
            self.store_distances = is("STOREDIST");
            return Ok(2);
        } else if searches && left >= 1 && is("FROMMEMBER") && draft.middle.is_none() {
            draft.middle = Some(member(zset, args.at(at + 1))?);
            return Ok(2);
        } else if searches && left >= 2 && is("FROMLONLAT") && draft.middle.is_none() {
            draft.middle = Some(place(args.at(at + 1), args.at(at + 2))?);
            return Ok(3);
        } else if searches && left >= 2 && is("BYRADIUS") && draft.shape.is_none() {
            draft.shape = Some(circle(args.at(at + 1), args.at(at + 2))?);
            return Ok(3);
        } else if searches && left >= 3 && is("BYBOX") && draft.shape.is_none() {
            draft.shape = Some(rectangle(args.at(at + 1), args.at(at + 2), args.at(at + 3))?);
            return Ok(4);
        } else if searches && left >= 1 && is("BYPOLYGON") && draft.middle.is_none() && draft.shape.is_none() {
            let vertices = vertices(args, at + 1)?;
            let len = 2 + 2 * vertices.len();
            draft.middle = Some(Point::center(&vertices));
            draft.shape = Some((Shape::Polygon(vertices), 1.0));
            return Ok(len);
        } else {
            return Err(CommandError::Syntax);
        }
        Ok(1)
    }

    /// Checks that nothing is missing, and that the options are compatible.
    fn check(&mut self, args: Args<'_>, draft: Draft<'_>) -> Outcome {
        let name = String::from_utf8_lossy(args.at(0));
        if self.store_at.is_some() && (self.with_distance || self.with_hash || self.with_place) {
            let name = if draft.kind == Kind::SearchStore { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
            let text = format!("ERR {name} is not compatible with WITHDIST, WITHHASH and WITHCOORD options");
            return Err(CommandError::Text(text.into()));
        }
        let missing = |what: &str| CommandError::Text(format!("ERR exactly one of {what} for {name}").into());
        self.middle = draft.middle.ok_or_else(|| missing("FROMMEMBER or FROMLONLAT can be specified"))?;
        (self.shape, self.unit) = draft.shape.ok_or_else(|| missing("BYRADIUS and BYBOX can be specified"))?;
        if self.any && self.count == 0 {
            return Err(CommandError::text("ERR the ANY argument requires COUNT argument"));
        }
        Ok(())
    }
}

/// Replies with a distance as a text with four decimal places.
pub(super) fn answer_distance(reply: &mut ReplyWriter<'_>, distance: f64) {
    reply.bulk(format!("{distance:.4}").as_bytes());
}

/// Replies with longitude and latitude.
pub(super) fn answer_point(reply: &mut ReplyWriter<'_>, point: Point) {
    reply.array(2);
    for degrees in [point.longitude, point.latitude] {
        reply.double_from(|out| write_double_fixed(out, degrees));
    }
}
