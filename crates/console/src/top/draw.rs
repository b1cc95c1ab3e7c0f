//! Draws the screen as a function of the scene and the state of the user interface.
//!
//! Every text from a server passes through `plain`. The terminal may have any size: on a narrow one texts wrap, and the least important
//! columns are left out first.

use quorate_stdx::UnixMs;
use quorate_topology::{
    Address, Event, Explorer, Facts, Failover, Health, HealthVerdict, Phase, Role, State, Tone, Topology,
};
use ratatui::Frame;
use ratatui::layout::{Alignment, Constraint, Layout, Rect};
use ratatui::style::{Color, Modifier, Style, Stylize as _};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Block, Borders, Cell, Paragraph, Row as TableRow, Sparkline, Table, TableState, Wrap};

use super::rows::{self, Row};
use super::ui_state::{Page, Sort, UiState};
use crate::history::{History, KeyCount};
use crate::json;
use crate::report::{conclusion, ranges, sync_set};
use crate::text::{bytes, clock, counted, dated, day, plain, span, thousands, wrapped};

/// The data to show.
pub(super) struct Scene<'a> {
    pub(super) explorer: &'a Explorer,
    pub(super) history: &'a History,
    pub(super) now: UnixMs,
    /// The options with which an advised command logs in.
    pub(super) login_words: &'a [String],
}

/// The minimum height for events below the nodes, in lines.
const ROOM_FOR_EVENTS: u16 = 16;
/// The minimum width for charts beside the events, in columns.
const ROOM_FOR_CHARTS: u16 = 100;
const ROLE_WIDTH: u16 = 9;

/// Draws the screen, and stores in `ui` which lines can be selected.
pub(super) fn draw(frame: &mut Frame<'_>, ui: &mut UiState, scene: &Scene<'_>) {
    let mut health = scene.explorer.topology().health();
    crate::advice::complete(&mut health, scene.login_words);
    let lines = head_lines(scene, &health, usize::from(frame.area().width));
    let height = u16::try_from(lines.len()).unwrap_or(u16::MAX).min((frame.area().height / 3).max(2));
    let [head, body, foot] =
        Layout::vertical([Constraint::Length(height), Constraint::Min(1), Constraint::Length(1)]).areas(frame.area());
    ui.leap = usize::from(body.height.max(2)) / 2;
    let events: Vec<&Event> = scene.explorer.events().iter().rev().collect();
    ui.events = events.iter().map(|event| event.number).collect();
    ui.failovers = scene.explorer.failovers().map(|failover| failover.number).collect();
    frame.render_widget(Paragraph::new(lines), head);
    match ui.page() {
        Page::Nodes => draw_nodes(frame, body, ui, scene, &health, &events),
        Page::Node(address) => {
            let lines = node_lines(scene, &health, &address, &events);
            draw_text(frame, body, ui, &plain(&scene.explorer.topology().label(&address)), lines);
        }
        Page::Events => draw_events(frame, body, ui, scene, &events),
        Page::Failover(number) => {
            let failover = scene.explorer.failovers().find(|failover| failover.number == number);
            let lines = failover
                .map_or_else(|| vec![Line::from("No longer stored.")], |failover| failover_lines(scene, failover));
            draw_text(frame, body, ui, "Steps of the failover", lines);
        }
        Page::Keys => draw_text(frame, body, ui, "Keys", key_lines()),
    }
    draw_foot(frame, foot, ui);
}

fn colour(verdict: HealthVerdict) -> Color {
    match verdict {
        HealthVerdict::Healthy => Color::Green,
        HealthVerdict::Degraded => Color::Yellow,
        HealthVerdict::Down | HealthVerdict::Unreachable => Color::Red,
    }
}

fn tone(tone: Tone) -> Color {
    match tone {
        Tone::Plain => Color::Reset,
        Tone::Good => Color::Green,
        Tone::Warning => Color::Yellow,
        Tone::Bad => Color::Red,
    }
}

/// The verdict with the totals of the deployment, and the worst problem.
fn head_lines(scene: &Scene<'_>, health: &Health, width: usize) -> Vec<Line<'static>> {
    let topology = scene.explorer.topology();
    // No node has had the time to answer, so there is nothing to judge.
    if !scene.explorer.is_settled() && topology.live().next().is_none() {
        return vec![Line::from("exploring").bold(), Line::default()];
    }
    let verdict = if scene.explorer.is_settled() { health.verdict.word() } else { "exploring" };
    let said = conclusion(topology, health);
    let said = format!("{verdict}  {}", said.split_once(": ").map_or(said.as_str(), |(_, said)| said));
    let totals = totals(scene);
    let time = clock(scene.now);
    let room = width.saturating_sub(time.len() + 1);
    let mut texts = wrapped(&format!("{said}  {totals}"), room);
    if texts.len() > 1 {
        texts = [wrapped(&said, room), wrapped(&totals, width)].concat();
    }
    let first = format!("{:room$} ", texts.remove(0));
    let (word, rest) = first.split_at(first.find(' ').unwrap_or(0));
    let word = word.to_owned().fg(colour(health.verdict)).bold();
    let mut lines = vec![Line::from(vec![word, Span::raw(rest.to_owned()), time.dim()])];
    lines.extend(texts.into_iter().map(Line::from));
    if let Some(problem) = health.problems.first().or(health.warnings.first()) {
        let node = problem.node.as_ref().map(|node| format!("{} ", topology.name(node))).unwrap_or_default();
        let text = plain(&format!("{node}{}", topology.with_names(&problem.text)));
        lines.extend(wrapped(&text, width).into_iter().map(|line| Line::from(line).fg(colour(problem.verdict))));
    } else if lines.len() == 1 {
        lines.push(Line::default());
    }
    lines
}

fn totals(scene: &Scene<'_>) -> String {
    let topology = scene.explorer.topology();
    let loads = Vec::from_iter(topology.live().filter(|(_, facts)| facts.holds_data()).map(|(_, facts)| facts.load));
    let mut totals = Vec::new();
    if !loads.is_empty() {
        totals.push(format!("{} commands/s", thousands(loads.iter().map(|load| load.ops).sum())));
        totals.push(bytes(loads.iter().map(|load| load.memory).sum()));
    }
    if let Some(KeyCount { count, is_current }) = scene.history.keys(topology) {
        totals.push(counted(count, "key") + if is_current { "" } else { ", last known" });
    }
    totals.join("  ")
}

fn draw_foot(frame: &mut Frame<'_>, area: Rect, ui: &UiState) {
    let line = if ui.is_filtering {
        Line::from(format!("filter: {}_  Enter keeps the filter, Esc clears it", plain(&ui.filter)))
    } else {
        let keys: &[(&str, &str)] = match ui.page() {
            Page::Nodes => &[
                ("Enter", "open"),
                ("<>", "sort"),
                ("r", "reverse"),
                ("/", "filter"),
                ("Tab", "events"),
                ("?", "keys"),
            ],
            Page::Events => &[("Enter", "explain"), ("Tab", "nodes"), ("?", "keys")],
            Page::Node(_) | Page::Failover(_) | Page::Keys => &[("Esc", "back"), ("↑↓", "scroll")],
        };
        let mut spans = Vec::new();
        for (key, what) in keys.iter().chain(&[("q", "quit")]) {
            spans.extend([Span::raw(*key).bold(), Span::raw(format!(" {what}  "))]);
        }
        if !ui.filter.is_empty() {
            spans.push(Span::raw(format!("filter: {}", plain(&ui.filter))).yellow());
        }
        Line::from(spans)
    };
    frame.render_widget(Paragraph::new(line), area);
}

fn draw_nodes(
    frame: &mut Frame<'_>,
    area: Rect,
    ui: &mut UiState,
    scene: &Scene<'_>,
    health: &Health,
    events: &[&Event],
) {
    let topology = scene.explorer.topology();
    let rows = rows::rows(topology, ui.sort, ui.is_reversed, &ui.filter);
    ui.nodes = rows.iter().filter_map(Row::address).cloned().collect();
    if !ui.node.as_ref().is_some_and(|node| ui.nodes.contains(node)) {
        ui.node = ui.nodes.first().cloned();
    }
    let below = if area.height < ROOM_FOR_EVENTS { 0 } else { (area.height / 3).clamp(6, 12) };
    let [list, rest] = Layout::vertical([Constraint::Min(1), Constraint::Length(below)]).areas(area);
    draw_table(frame, list, ui, topology, health, &rows);
    if below == 0 {
        return;
    }
    let charts = if area.width < ROOM_FOR_CHARTS { 0 } else { area.width / 3 };
    let [left, right] = Layout::horizontal([Constraint::Min(1), Constraint::Length(charts)]).areas(rest);
    let newest = events.iter().take(usize::from(below));
    let lines = Vec::from_iter(newest.flat_map(|event| event_lines(scene, event, "", left.width)));
    frame.render_widget(Paragraph::new(lines).block(Block::new().borders(Borders::TOP).title("events")), left);
    if charts > 0 {
        let [ops, lag] = Layout::vertical([Constraint::Fill(1), Constraint::Fill(1)]).areas(right);
        let node = ui.node.as_ref();
        let whose = node.map(|node| plain(&node.to_string())).unwrap_or_default();
        chart(frame, ops, &format!("commands/s of {whose}"), &scene.history.ops(node), thousands);
        chart(frame, lag, &format!("lag of {whose}"), &scene.history.lag(node), bytes);
    }
}

/// Draws the newest figures that fit, with the latest one in the title.
fn chart(frame: &mut Frame<'_>, area: Rect, title: &str, figures: &[u64], say: fn(u64) -> String) {
    let now = say(figures.last().copied().unwrap_or(0));
    let block = Block::new().borders(Borders::TOP | Borders::LEFT).title(format!("{title}: {now}"));
    let newest = &figures[figures.len().saturating_sub(usize::from(area.width.saturating_sub(1)))..];
    frame.render_widget(Sparkline::default().block(block).data(newest).style(Style::new().cyan()), area);
}

struct Column {
    name: &'static str,
    sort: Option<Sort>,
    width: u16,
    /// The minimum width of the terminal for this column.
    from: u16,
    cell: fn(&Topology, &Address, &Facts) -> String,
}

const fn column(
    name: &'static str,
    sort: Option<Sort>,
    (width, from): (u16, u16),
    cell: fn(&Topology, &Address, &Facts) -> String,
) -> Column {
    Column { name, sort, width, from, cell }
}

fn figure(facts: &Facts, of: fn(&Facts) -> String) -> String {
    if facts.holds_data() { of(facts) } else { String::new() }
}

static COLUMNS: &[Column] = &[
    column("ops/s", Some(Sort::Ops), (9, 50), |_, _, facts| figure(facts, |facts| thousands(facts.load.ops))),
    column("lag", Some(Sort::Lag), (10, 40), behind),
    column("keys", Some(Sort::Keys), (10, 62), |_, _, facts| figure(facts, |facts| thousands(facts.load.keys))),
    column("memory", Some(Sort::Memory), (9, 72), |_, _, facts| figure(facts, |facts| bytes(facts.load.memory))),
    column("clients", Some(Sort::Clients), (8, 90), |_, _, facts| thousands(facts.load.clients)),
    column("in/s", None, (9, 104), |_, _, facts| figure(facts, |facts| bytes(facts.load.input))),
    column("out/s", None, (9, 114), |_, _, facts| figure(facts, |facts| bytes(facts.load.output))),
    column("program", None, (16, 132), |_, _, facts| plain(&format!("{} {}", json::make(facts.make), facts.version))),
];

fn behind(topology: &Topology, address: &Address, facts: &Facts) -> String {
    match &facts.role {
        Role::Replica { is_linked: true, .. } => topology.lag(address).map_or_else(String::new, |(lag, _)| bytes(lag)),
        Role::Replica { is_syncing: true, .. } => "syncing".to_owned(),
        Role::Replica { .. } => "no link".to_owned(),
        Role::Primary | Role::Sentinel => String::new(),
    }
}

fn draw_table(frame: &mut Frame<'_>, area: Rect, ui: &UiState, topology: &Topology, health: &Health, rows: &[Row]) {
    let columns: Vec<&Column> = COLUMNS.iter().filter(|column| area.width >= column.from).collect();
    let arrow = if ui.is_reversed { " ^" } else { " v" };
    let mark = |sort: Option<Sort>| if sort == Some(ui.sort) { arrow } else { "" };
    let mut names = vec![Cell::from(format!("node{}", mark(Some(Sort::Node)))), Cell::from("role")];
    names.extend(columns.iter().map(|column| {
        Cell::from(Line::from(format!("{}{}", column.name, mark(column.sort))).alignment(Alignment::Right))
    }));
    let mut widths = vec![Constraint::Min(12), Constraint::Length(ROLE_WIDTH)];
    widths.extend(columns.iter().map(|column| Constraint::Length(column.width)));
    let taken: u16 = columns.iter().map(|column| column.width + 1).sum();
    let room = usize::from(area.width.saturating_sub(taken + ROLE_WIDTH + 1));
    let table_rows = rows.iter().map(|row| match row {
        Row::Title(title) => TableRow::new([Cell::from(plain(title).bold().cyan())]),
        Row::Node { address, depth } => {
            node_row(topology, health, address, place(topology, address, *depth, room), &columns)
        }
    });
    let table = Table::new(table_rows, widths)
        .header(TableRow::new(names).style(Style::new().add_modifier(Modifier::DIM | Modifier::UNDERLINED)))
        .row_highlight_style(Style::new().add_modifier(Modifier::REVERSED));
    let chosen = rows.iter().position(|row| row.address().is_some() && row.address() == ui.node.as_ref());
    frame.render_stateful_widget(table, area, &mut TableState::default().with_selected(chosen));
}

/// The indented label of a node in at most `room` characters. Nodes differ at both ends of their names, so the middle goes last.
fn place(topology: &Topology, address: &Address, depth: usize, room: usize) -> String {
    let indented = |text: String| Vec::from_iter(format!(" {}{}", "  ".repeat(depth), plain(&text)).chars());
    let mut letters = indented(topology.label(address));
    if letters.len() > room {
        letters = indented(topology.name(address));
    }
    if letters.len() > room {
        letters.splice(room / 2..=letters.len() - room.div_ceil(2).max(1), ['…']);
    }
    String::from_iter(letters)
}

fn node_row<'a>(
    topology: &Topology,
    health: &Health,
    address: &Address,
    place: String,
    columns: &[&Column],
) -> TableRow<'a> {
    let Some(node) = topology.node(address) else {
        return TableRow::new([Cell::from(place), Cell::from("not found")]).style(Style::new().red());
    };
    let (role, style) = match node.state {
        State::Unknown => ("asking", Style::new().dim()),
        State::Down { .. } => ("down", Style::new().red()),
        State::Up if health.finding_at(address).is_some() => (rows::role(node), Style::new().yellow()),
        State::Up => (rows::role(node), Style::new()),
    };
    let mut cells = vec![Cell::from(place), Cell::from(role)];
    if let Some(facts) = node.live() {
        let cell = |column: &&Column| Cell::from(Line::from((column.cell)(topology, address, facts)).right_aligned());
        cells.extend(columns.iter().map(cell));
    }
    TableRow::new(cells).style(style)
}

/// The text of an event, behind the name of its node.
fn told(scene: &Scene<'_>, event: &Event) -> String {
    plain(&scene.explorer.topology().with_names(&format!("{} {}", event.node, event.text)))
}

/// An event and a hint behind it, wrapped to this width.
fn event_lines(scene: &Scene<'_>, event: &Event, hint: &str, width: u16) -> Vec<Line<'static>> {
    let time = if day(event.at) == day(scene.now) { clock(event.at) } else { dated(event.at) };
    let room = usize::from(width).saturating_sub(time.len() + 1);
    let indent = " ".repeat(time.len());
    let mut lines = Vec::new();
    for text in wrapped(&told(scene, event), room.saturating_sub(hint.len())) {
        let margin = if lines.is_empty() { &time } else { &indent };
        lines.push(Line::from(vec![margin.clone().dim(), Span::raw(" "), text.fg(tone(event.tone))]));
    }
    lines[0].push_span(hint.to_owned().cyan());
    lines
}

fn draw_events(frame: &mut Frame<'_>, area: Rect, ui: &mut UiState, scene: &Scene<'_>, events: &[&Event]) {
    if !ui.event.is_some_and(|event| ui.events.contains(&event)) {
        ui.event = ui.events.first().copied();
    }
    let lines = events.iter().map(|event| {
        let hint = if ui.failovers.contains(&event.number) { "  [Enter explains]" } else { "" };
        let lines = event_lines(scene, event, hint, area.width);
        let height = u16::try_from(lines.len()).unwrap_or(u16::MAX).min(area.height / 2).max(1);
        TableRow::new([Cell::from(lines)]).height(height)
    });
    let table = Table::new(lines, [Constraint::Min(1)])
        .block(Block::new().borders(Borders::TOP).title("events"))
        .row_highlight_style(Style::new().add_modifier(Modifier::REVERSED));
    let chosen = ui.events.iter().position(|event| Some(*event) == ui.event);
    frame.render_stateful_widget(table, area, &mut TableState::default().with_selected(chosen));
}

/// Draws a page of text. It can't be scrolled beyond its end.
fn draw_text(frame: &mut Frame<'_>, area: Rect, ui: &mut UiState, title: &str, lines: Vec<Line<'_>>) {
    let width = usize::from(area.width.max(1));
    let height: usize = lines.iter().map(|line| line.width().div_ceil(width).max(1)).sum();
    let most = u16::try_from(height).unwrap_or(u16::MAX).saturating_sub(area.height.saturating_sub(1));
    ui.scroll = ui.scroll.min(most);
    let block = Block::new().borders(Borders::TOP).title(title.to_owned());
    let text = Paragraph::new(lines).wrap(Wrap { trim: false }).scroll((ui.scroll, 0)).block(block);
    frame.render_widget(text, area);
}

fn fact(name: &str, value: impl AsRef<str>) -> Line<'static> {
    Line::from(vec![Span::raw(format!("{name:<12}")).dim(), Span::raw(plain(value.as_ref()))])
}

fn node_lines(scene: &Scene<'_>, health: &Health, address: &Address, events: &[&Event]) -> Vec<Line<'static>> {
    let topology = scene.explorer.topology();
    let Some(node) = topology.node(address) else { return vec![Line::from("No node reports this node any more.")] };
    let mut lines = Vec::new();
    lines.push(match &node.state {
        State::Unknown => fact("state", "not asked yet"),
        State::Up => fact("state", "up"),
        State::Down { fault, since } => {
            fact("state", format!("{fault}, for {} s", (scene.now - *since) / 1000)).fg(Color::Red)
        }
    });
    let problems = health.problems.iter().filter(|problem| problem.node.as_ref() == Some(address));
    lines.extend(problems.map(|problem| fact("problem", &problem.text).fg(colour(problem.verdict))));
    if let Some(facts) = &node.facts {
        said_lines(topology, address, facts, &mut lines);
    }
    let own = events.iter().filter(|event| event.node == *address || event.others.contains(address));
    lines.extend([Line::default(), Line::from("Events").bold()]);
    lines.extend(own.take(100).flat_map(|event| event_lines(scene, event, "", u16::MAX)));
    lines
}

fn said_lines(topology: &Topology, address: &Address, facts: &Facts, lines: &mut Vec<Line<'static>>) {
    let load = &facts.load;
    let work = &facts.totals.work;
    lines.push(fact("program", format!("{} {}, up for {}", json::make(facts.make), facts.version, span(facts.uptime))));
    match &facts.role {
        Role::Primary => lines.push(match sync_set(facts) {
            Some(sync_set) => fact("role", format!("primary with a {sync_set}")),
            None => fact("role", "primary"),
        }),
        Role::Sentinel => lines.push(fact("role", "sentinel")),
        Role::Replica { of, is_linked, is_syncing, down_for } => {
            let link = match (is_linked, is_syncing, topology.lag(address)) {
                (true, _, Some((lag, heard))) => format!("{} behind, acknowledged {heard} s ago", bytes(lag)),
                (true, _, None) => "linked".to_owned(),
                (false, true, _) => "copies the primary's dataset".to_owned(),
                (false, false, _) => format!("no link for {down_for} s"),
            };
            lines.push(fact("role", format!("replica of {of}: {link}")));
        }
    }
    if facts.holds_data() {
        let most = if load.max_memory > 0 { format!(" of {}", bytes(load.max_memory)) } else { String::new() };
        let rates =
            format!("{} commands/s, {}/s in, {}/s out", thousands(load.ops), bytes(load.input), bytes(load.output));
        let waiting = thousands(load.blocked);
        lines.extend([
            fact("memory", format!("{}{most}", bytes(load.memory))),
            fact("rates", rates),
            fact("clients", format!("{}, {waiting} of them blocked", thousands(load.clients))),
            fact("keys", format!("{}, {} evicted", thousands(load.keys), thousands(load.evicted))),
            fact("lookups", format!("{} hits, {} misses", thousands(work.hits), thousands(work.misses))),
            fact("offset", thousands(facts.offset)),
        ]);
    }
    for replica in &facts.replicas {
        let lag = bytes(facts.offset.saturating_sub(replica.offset));
        lines.push(fact("replica", format!("{} {}, {lag} behind", replica.address, replica.state)));
    }
    if let Some(cluster) = &facts.cluster {
        let own = cluster.myself();
        let slots = own.map(|own| ranges(&own.slots)).unwrap_or_default();
        let state = if cluster.is_ok { "works" } else { "is down" };
        lines.push(fact("cluster", format!("{state}, epoch {}, {slots}", cluster.epoch)));
        for open in &cluster.moving {
            let way = if open.leaves { "migrating" } else { "importing" };
            lines.push(fact("slot", format!("{} {way}", open.slot)));
        }
    }
    for watched in &facts.watched {
        lines.push(fact("watches", format!("{}: {} ({})", watched.name, watched.primary, watched.flags.join(", "))));
        lines.extend(watched.refusal.iter().map(|text| fact("", text).fg(Color::Yellow)));
        lines.extend(watched.explanation.iter().map(|text| fact("", text)));
    }
}

fn failover_lines(scene: &Scene<'_>, failover: &Failover) -> Vec<Line<'static>> {
    let named = |text: &str| plain(&scene.explorer.topology().with_names(text));
    let mut lines = vec![Line::from(named(&failover.summary())).bold(), Line::default()];
    for Phase { name, millis } in failover.phases() {
        lines.push(Line::from(format!("{:8.2} s  {name}", millis as f64 / 1000.0)));
    }
    lines.push(Line::default());
    let sentences = failover.sentences(scene.explorer.topology());
    lines.extend(sentences.iter().map(|sentence| Line::from(named(sentence))).chain([Line::default()]));
    for event in &failover.events {
        let after = (event.at - failover.began()) as f64 / 1000.0;
        lines.push(Line::from(vec![Span::raw(format!("{after:+9.3} s  ")).dim(), Span::raw(told(scene, event))]));
    }
    let mut explained = scene.explorer.topology().live().flat_map(|(node, facts)| {
        let is_about = |address: &Address| *address == failover.from || *address == failover.to;
        let watched = facts.watched.iter().filter(move |watched| is_about(&watched.primary));
        watched.filter(|watched| !watched.explanation.is_empty()).map(move |watched| (&node.address, watched))
    });
    if let Some((sentinel, watched)) = explained.next() {
        lines.extend([Line::default(), Line::from(plain(&format!("Explanation by {sentinel}"))).bold()]);
        lines.extend(watched.explanation.iter().map(|text| Line::from(plain(text))));
    }
    lines
}

fn key_lines() -> Vec<Line<'static>> {
    let keys = [
        ("↑ ↓  k j", "select a line, or scroll"),
        ("PgUp PgDn", "move by half a screen"),
        ("Home End", "go to the first or last line"),
        ("Enter  →", "open a node, or explain a failover"),
        ("Esc  ←", "go back; on the first page, clear the filter"),
        ("Tab  e", "show or hide the events"),
        ("< >", "sort by another column; r reverses the order"),
        ("/", "filter by address, role or state"),
        ("Ctrl-Z", "suspend the program; fg resumes it"),
        ("q  Ctrl-C", "quit"),
    ];
    keys.into_iter().map(|(key, what)| fact(key, what)).collect()
}

#[cfg(test)]
mod tests;
