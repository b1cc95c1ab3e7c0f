//! The operator's orders that change the role.

use anyhow::{Context as _, Result, bail, ensure};
use quorate_journal::{Origin, Position, Role, Site};

use super::Worker;
use crate::link::message::Order;
use crate::link::set_aside;
use crate::link::verify::Reader;
use crate::player::catalog::users;
use crate::spool::Spool;
use crate::timing::{GRACE, Lasting, retry};
use crate::units::shown_time;

const NOT_WHOLE: &str =
    "the standby has no consistent state: its copy is not complete. --partial opens it with the keys that it has";

impl Worker {
    /// Returns the text for the operator.
    pub(super) fn obey(&mut self, order: &Order) -> Result<String> {
        let role = self.saved.site.role;
        match (order, role) {
            (Order::Switch, Role::Standby) if self.saved.is_migration => {
                let last = self.record().cut(GRACE).context("nothing was changed")?;
                let played = self.catch_up(false)?;
                ensure!(played >= last, "nothing was changed; quorate link status shows why the target is behind");
                self.promote(false)
            }
            (Order::Switch, Role::Source) if !self.saved.is_migration => {
                self.link.state().problems.abandoned = None;
                self.take_role(Role::Closing).map(|()| String::new())
            }
            (Order::Promote { partial }, _) => self.promote(*partial),
            (Order::Rejoin, Role::Fenced | Role::Standby) => self.rejoin(),
            (Order::Rejoin, Role::Fencing { batch, .. }) => {
                retry(GRACE, || self.set_aside(batch)).and_then(|()| self.rejoin())
            }
            (Order::End { open }, _) => self.end(*open),
            _ => bail!("nothing was changed: the role of this site is {}", role.name()),
        }
    }

    /// Brings all slots to the last whole batch, or with `partial` as far as possible. Returns that batch.
    fn catch_up(&mut self, partial: bool) -> Result<u64> {
        let spool = self.spool();
        let mut last = None;
        retry(GRACE, || self.player.refresh())?;
        let mut step = || {
            let played = self.locate(&spool)?;
            // Right after a switch, the data are whole without any batch.
            let is_start = played == Some(0) && self.saved.site.origin == Origin::Switch;
            let whole = played.and_then(|played| self.last_whole(&spool, played).0).or(is_start.then_some(0));
            match (played, if partial { Some(spool.index().end().0) } else { whole }) {
                (Some(played), Some(end)) => {
                    let last = *last.get_or_insert(end);
                    Ok((self.play(&spool, played, last)? >= last).then_some(last))
                }
                _ if partial => Ok(Some(0)),
                _ => bail!(Lasting(NOT_WHOLE.to_owned())),
            }
        };
        loop {
            if let Some(last) = retry(GRACE, &mut step)? {
                return Ok(last);
            }
        }
    }

    fn promote(&mut self, partial: bool) -> Result<String> {
        let site = self.saved.site;
        let batch =
            if site.role == Role::Standby { self.catch_up(partial).context("nothing was changed")? } else { 0 };
        let time = self.spool().index().whole_until(batch).map(|whole| shown_time(whole.time));
        // A standby that has never met its source begins a pair of its own.
        let is_alone = site.pair == 0;
        let site = if is_alone { Site { role: site.role, ..Site::new_source(rand::random()) } } else { site };
        let refusal = || format!("nothing was changed: the role of this site is {}", site.role.name());
        self.enter(site.promote(batch).with_context(refusal)?)?;
        let kept = match time {
            _ if partial => " Keys and parts of transactions may be missing.".to_owned(),
            Some(time) => format!(" Nothing is lost that was acknowledged before {time}."),
            None => String::new(),
        };
        let next = match self.saved.is_migration {
            true => "The old servers still accept writes, and quorate link status reports any.",
            false if is_alone => "This link has never met the other site, and can't fence it. Stop that site yourself.",
            false => "The other site accepts writes until this link reaches it.",
        };
        Ok(format!("This site accepts writes now.{kept}\n{next}"))
    }

    fn rejoin(&mut self) -> Result<String> {
        let site = self.saved.site;
        let peer = self.link.state().peer.as_ref().map(|peer| peer.site);
        let stranger = peer.filter(|peer| peer.pair != site.pair && peer.role.leads());
        retry(GRACE, || {
            self.player.refresh().and_then(|()| self.player.shift(|position| position.or(Some(Position::VOID))))
        })?;
        // The users of a fenced site have come from its own time as the source, so the new source decides about them.
        if site.role == Role::Fenced {
            let catalog = Reader::new(&self.link.local).catalog()?;
            self.save(|saved| saved.users.extend(users(&catalog).into_keys().map(<[u8]>::to_vec)))?;
        }
        self.enter(Site { role: Role::Standby, ..stranger.unwrap_or(site) })?;
        self.standby.accepted = self.spool().index().end().0;
        Ok("This site is the standby, and takes the data of the source. quorate link status shows when it has them."
            .to_owned())
    }

    fn end(&mut self, open: bool) -> Result<String> {
        let site = self.saved.site;
        let link = std::sync::Arc::clone(&self.link);
        let is_settled = matches!(site.role, Role::Source | Role::Standby | Role::Fenced);
        ensure!(is_settled, "nothing was changed: this site is {}. Let that end first", site.role.name());
        let mut text = "The link has ended.".to_owned();
        if let (true, Role::Source, Origin::Promotion { batch, .. }) = (self.saved.is_migration, site.role, site.origin)
        {
            // The old servers may be gone already.
            let last = self.record().cut(crate::timing::SILENCE).unwrap_or_else(|_| self.spool().index().end().0);
            let files = set_aside::write(&self.spool(), batch, last, &link.options.dir)?;
            text.extend(
                files.iter().map(|file| format!("\nLater changes at the old servers are in {}.", file.display())),
            );
        }
        if open && !site.role.leads() {
            if site.role == Role::Standby {
                self.catch_up(false)
                    .or_else(|_| self.catch_up(true).inspect(|_| text += " The copy was not complete."))?;
            }
            retry(GRACE, || self.player.shift(|_| None))?;
        } else if !site.role.leads() {
            text += " The servers refuse writes. To open them, send JOURNAL RELEASE to each primary, at the port that \
                     quorate status shows.";
        }
        let recording = link.state().recording.take();
        if let Some(recording) = recording {
            recording.stop();
        }
        link.local.forget(&self.saved.name)?;
        if let Some(foreign) = link.foreign.as_ref().filter(|foreign| foreign.all_primaries().is_ok()) {
            foreign.forget(&self.saved.name)?;
        }
        self.save(|saved| saved.is_ended = true)?;
        Spool::remove(&link.options.dir, self.saved.journal())?;
        Ok(text)
    }
}
