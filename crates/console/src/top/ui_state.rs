//! The state that keys change: open pages, selection, order and filter. It uses neither the terminal nor the network.

use clap::ValueEnum as _;
use quorate_topology::Address;
use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyEventKind, KeyModifiers};

/// The order of the nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum)]
pub(super) enum Sort {
    /// By group.
    #[default]
    Topology,
    /// By address.
    Node,
    /// Most commands per second first.
    Ops,
    /// Largest replication lag first.
    Lag,
    /// Most keys first.
    Keys,
    /// Most memory first.
    Memory,
    /// Most clients first.
    Clients,
}

/// The page that fills the screen.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Page {
    /// The nodes, and the newest events below them.
    Nodes,
    /// One node.
    Node(Address),
    /// All events.
    Events,
    /// The steps of the failover with this number.
    Failover(u64),
    /// The list of keys.
    Keys,
}

/// The action that a key requires from the caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyAction {
    Continue,
    Quit,
    /// Suspend the program, as Ctrl-Z does.
    Suspend,
}

#[derive(Debug, Default)]
pub(super) struct UiState {
    pub(super) sort: Sort,
    pub(super) is_reversed: bool,
    pub(super) filter: String,
    /// Whether typed characters go to the filter.
    pub(super) is_filtering: bool,
    /// The open pages, with the visible one last; never empty.
    pages: Vec<Page>,
    /// The selected node of the list of nodes, and the selected event of the list of events.
    pub(super) node: Option<Address>,
    pub(super) event: Option<u64>,
    /// The number of lines by which a page of text is scrolled.
    pub(super) scroll: u16,
    /// The nodes and events on the screen, in its order, since the last drawing.
    pub(super) nodes: Vec<Address>,
    pub(super) events: Vec<u64>,
    /// The numbers of the failovers that can be explained.
    pub(super) failovers: Vec<u64>,
    /// The number of lines that Page Up and Page Down move by.
    pub(super) leap: usize,
    has_changed: bool,
}

impl UiState {
    pub(super) fn new(sort: Sort) -> UiState {
        UiState { sort, pages: vec![Page::Nodes], leap: 10, ..UiState::default() }
    }

    pub(super) fn page(&self) -> Page {
        self.pages.last().cloned().unwrap_or(Page::Nodes)
    }

    /// Whether a key was pressed since the last call.
    pub(super) fn take_change(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }

    pub(super) fn press(&mut self, key: KeyEvent) -> KeyAction {
        if key.kind == KeyEventKind::Release {
            return KeyAction::Continue;
        }
        self.has_changed = true;
        if key.modifiers.contains(KeyModifiers::CONTROL) {
            return match key.code {
                KeyCode::Char('c' | 'd') => KeyAction::Quit,
                KeyCode::Char('z') => KeyAction::Suspend,
                _ => KeyAction::Continue,
            };
        }
        if self.is_filtering {
            self.type_filter(key.code);
            return KeyAction::Continue;
        }
        match key.code {
            KeyCode::Char('q') => return KeyAction::Quit,
            KeyCode::Esc | KeyCode::Backspace | KeyCode::Left | KeyCode::Char('h') => self.back(),
            KeyCode::Enter | KeyCode::Right | KeyCode::Char('l') => self.open(),
            KeyCode::Down | KeyCode::Char('j') => self.step(1),
            KeyCode::Up | KeyCode::Char('k') => self.step(-1),
            KeyCode::PageDown | KeyCode::Char(' ') => self.step(self.leap as isize),
            KeyCode::PageUp => self.step(-(self.leap as isize)),
            KeyCode::Home | KeyCode::Char('g') => self.step(isize::MIN),
            KeyCode::End | KeyCode::Char('G') => self.step(isize::MAX),
            KeyCode::Tab | KeyCode::Char('e') => match self.page() {
                Page::Events => self.back(),
                _ => self.show(Page::Events),
            },
            KeyCode::Char('>' | '.' | 's') => self.sort_by(1),
            KeyCode::Char('<' | ',' | 'S') => self.sort_by(Sort::value_variants().len() - 1),
            KeyCode::Char('r') => self.is_reversed = !self.is_reversed,
            KeyCode::Char('/') => {
                self.pages = vec![Page::Nodes];
                self.is_filtering = true;
            }
            KeyCode::Char('?') if self.page() != Page::Keys => self.show(Page::Keys),
            _ => {}
        }
        KeyAction::Continue
    }

    fn type_filter(&mut self, code: KeyCode) {
        match code {
            KeyCode::Esc => {
                self.filter.clear();
                self.is_filtering = false;
            }
            KeyCode::Enter | KeyCode::Down | KeyCode::Tab => self.is_filtering = false,
            KeyCode::Backspace => _ = self.filter.pop(),
            KeyCode::Char(c) if self.filter.len() < 64 => self.filter.push(c),
            _ => {}
        }
    }

    fn sort_by(&mut self, by: usize) {
        let sorts = Sort::value_variants();
        let place = sorts.iter().position(|sort| *sort == self.sort).unwrap_or(0);
        self.sort = sorts[(place + by) % sorts.len()];
        self.is_reversed = false;
    }

    fn show(&mut self, page: Page) {
        self.scroll = 0;
        // A page that is open already moves to the top.
        self.pages.retain(|open| *open != page);
        self.pages.push(page);
    }

    /// Closes the visible page. On the first page it clears the filter.
    fn back(&mut self) {
        self.scroll = 0;
        if self.pages.len() > 1 {
            self.pages.pop();
        } else {
            self.filter.clear();
        }
    }

    fn open(&mut self) {
        match (self.page(), self.node.clone(), self.event) {
            (Page::Nodes, Some(node), _) => self.show(Page::Node(node)),
            (Page::Events, _, Some(event)) if self.failovers.contains(&event) => self.show(Page::Failover(event)),
            _ => {}
        }
    }

    /// Moves the selection by this number of lines, or scrolls.
    fn step(&mut self, by: isize) {
        match self.page() {
            Page::Nodes => self.node = moved(&self.nodes, self.node.as_ref(), by),
            Page::Events => self.event = moved(&self.events, self.event.as_ref(), by),
            Page::Node(_) | Page::Failover(_) | Page::Keys => {
                let by = i16::try_from(by).unwrap_or(if by < 0 { i16::MIN } else { i16::MAX });
                self.scroll = self.scroll.saturating_add_signed(by);
            }
        }
    }
}

/// The item that is `by` places after the chosen one, within the list. The first item if none is chosen or the chosen one is gone.
fn moved<T: Clone + PartialEq>(items: &[T], chosen: Option<&T>, by: isize) -> Option<T> {
    let last = items.len().checked_sub(1)?;
    let place = items.iter().position(|item| Some(item) == chosen);
    let place = place.map_or(0, |place| place.saturating_add_signed(by).min(last));
    items.get(place).cloned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ui() -> UiState {
        let mut ui = UiState::new(Sort::Topology);
        ui.nodes = ["a:1", "b:1", "c:1"].iter().filter_map(|text| Address::parse(text)).collect();
        ui.events = vec![9, 8, 7];
        ui.failovers = vec![8];
        ui.leap = 2;
        ui.node = ui.nodes.first().cloned();
        ui
    }

    fn press(ui: &mut UiState, keys: &[KeyCode]) -> KeyAction {
        keys.iter().map(|code| ui.press(KeyEvent::from(*code))).last().unwrap()
    }

    #[test]
    fn nodes_are_chosen_and_opened_and_left() {
        let mut ui = ui();
        let name = |ui: &UiState| ui.node.as_ref().unwrap().to_string();
        press(&mut ui, &[KeyCode::Down]);
        assert_eq!(name(&ui), "b:1");
        press(&mut ui, &[KeyCode::PageDown]);
        assert_eq!(name(&ui), "c:1");
        press(&mut ui, &[KeyCode::Home, KeyCode::Up]);
        assert_eq!(name(&ui), "a:1");
        press(&mut ui, &[KeyCode::End, KeyCode::Enter]);
        assert_eq!(ui.page(), Page::Node(Address::parse("c:1").unwrap()));
        press(&mut ui, &[KeyCode::Esc]);
        assert_eq!(ui.page(), Page::Nodes);
        assert_eq!(press(&mut ui, &[KeyCode::Esc]), KeyAction::Continue);
        assert_eq!(press(&mut ui, &[KeyCode::Char('q')]), KeyAction::Quit);
        assert_eq!(ui.press(KeyEvent::new(KeyCode::Char('c'), KeyModifiers::CONTROL)), KeyAction::Quit);
        assert_eq!(ui.press(KeyEvent::new(KeyCode::Char('z'), KeyModifiers::CONTROL)), KeyAction::Suspend);
    }

    #[test]
    fn only_failovers_are_explained() {
        let mut ui = ui();
        press(&mut ui, &[KeyCode::Tab, KeyCode::Down, KeyCode::Enter]);
        assert_eq!((ui.page(), ui.event), (Page::Events, Some(9)));
        press(&mut ui, &[KeyCode::Down, KeyCode::Enter]);
        assert_eq!(ui.page(), Page::Failover(8));
        press(&mut ui, &[KeyCode::Esc, KeyCode::Esc]);
        assert_eq!(ui.page(), Page::Nodes);
    }

    #[test]
    fn what_is_typed_into_the_filter_is_no_order() {
        let mut ui = ui();
        assert_eq!(press(&mut ui, &[KeyCode::Char('/'), KeyCode::Char('q'), KeyCode::Char('s')]), KeyAction::Continue);
        assert_eq!((ui.filter.as_str(), ui.sort), ("qs", Sort::Topology));
        press(&mut ui, &[KeyCode::Enter, KeyCode::Char('>'), KeyCode::Char('>'), KeyCode::Char('r')]);
        assert_eq!((ui.filter.as_str(), ui.sort, ui.is_reversed), ("qs", Sort::Ops, true));
        press(&mut ui, &[KeyCode::Esc, KeyCode::Char('<')]);
        assert_eq!((ui.filter.as_str(), ui.sort, ui.is_reversed), ("", Sort::Node, false));
    }

    #[test]
    fn nothing_can_be_chosen_where_nothing_is() {
        let mut ui = UiState::new(Sort::Ops);
        press(&mut ui, &[KeyCode::Down, KeyCode::End, KeyCode::Enter, KeyCode::Tab, KeyCode::Down, KeyCode::Enter]);
        assert_eq!((ui.page(), ui.node, ui.event), (Page::Events, None, None));
    }
}
