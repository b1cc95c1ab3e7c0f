//! The operator's orders that change the role.

use anyhow::{Context as _, Result, bail, ensure};
use quorate_journal::{Kind, Origin, Position, Role, Site};
use quorate_stdx::UnixMs;
use quorate_stdx::codec::Wire as _;

use super::{LateWrites, Worker, require_no_rival};
use crate::link::message::Order;
use crate::link::verify::Reader;
use crate::link::{replaced, set_aside};
use crate::process::log;
use crate::spool::Spool;
use crate::timing::{GRACE, LastingError, SILENCE_LIMIT, retry};
use crate::units::shown_time;

const NOT_WHOLE_ERROR: &str = "the standby has no consistent state for certain: its copy is not complete, or its link has lost \
     the journal. --partial opens it with the keys that it has";
const OUTDATED_ERROR: &str = "nothing was changed: the other site runs, and this one lacks all writes since its promotion. To return \
                              without a loss, run quorate link rejoin, and then switch. To give these writes up, stop the other link first";

/// How far a standby plays before it opens.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Until {
    LastWhole,
    /// All that has arrived, even if that is no consistent state.
    LastReceived,
}

impl Worker {
    /// Returns the text for the operator.
    pub(super) fn obey(&mut self, order: &Order) -> Result<String> {
        retry(GRACE, || self.take_charge()).context("nothing was changed")?;
        let role = self.saved.site.role;
        self.require_own_servers().context("nothing was changed")?;
        // This process may have slept while another one took charge.
        self.renewed_at = None;
        self.renew_record_if_due().context("nothing was changed")?;
        match (order, role) {
            (&Order::SwitchHere { is_forced }, Role::Standby) if self.saved.is_migration => {
                self.catch_up_with_old_servers(is_forced).context("nothing was changed")?;
                self.promote(Until::LastWhole)
            }
            (&Order::Yield { term, .. }, _) if !self.saved.is_migration => {
                let next = self.saved.site.yielding(term);
                if next != self.saved.site {
                    self.link.state().problems.abandoned_switch = None;
                    self.enter_state(next)?;
                }
                Ok(String::new())
            }
            (Order::Promote { partial: false }, _) => self.promote(Until::LastWhole),
            (Order::Promote { partial: true }, _) => self.promote(Until::LastReceived),
            (Order::Rejoin | Order::RejoinUnsaved, _) => self.rejoin(order),
            (Order::End { open }, _) => self.end(*open),
            _ => bail!("nothing was changed: the role of this site is {}", role.name()),
        }
    }

    fn catch_up_with_old_servers(&mut self, is_forced: bool) -> Result<()> {
        retry(GRACE, || self.require_sole_writer())?;
        let confirmed = self.link.source().confirm_primaries();
        if !is_forced {
            confirmed?;
        }
        self.late_writes = LateWrites::before_switch(self.link.source());
        let last = self.ensure_recording().await_cut(GRACE)?;
        // The operator may have just removed its cause.
        self.standby.catalog_refusal = None;
        let last_played = self.catch_up(Until::LastWhole)?;
        ensure!(last_played >= last, "quorate link status shows why the target is behind");
        match &self.standby.catalog_refusal {
            Some(refusal) if !is_forced => bail!("{}. With --to, --force switches all the same", refusal.why),
            _ => Ok(()),
        }
    }

    /// Plays batches until all slots have the last one that `until` allows. Returns that batch.
    fn catch_up(&mut self, until: Until) -> Result<u64> {
        let spool = self.spool();
        // The first step fixes the goal, because batches may keep arriving.
        let mut goal_batch = None;
        retry(GRACE, || self.player.refresh_positions())?;
        let mut step = || {
            let Some(last_played) = self.align_positions(&spool)? else {
                ensure!(until == Until::LastReceived, LastingError(NOT_WHOLE_ERROR.to_owned()));
                return self.lowest_batch().map(Some);
            };
            let end = self.last_to_play(&spool, last_played, until)?;
            let last = *goal_batch.get_or_insert(end);
            let last_played = self.play(&spool, last_played, last)?;
            Ok((last_played >= last).then_some(last))
        };
        loop {
            if let Some(last) = retry(GRACE, &mut step)? {
                return Ok(last);
            }
        }
    }

    fn last_to_play(&self, spool: &Spool, last_played: u64, until: Until) -> Result<u64> {
        let holdings = self.holdings(spool, last_played);
        if until == Until::LastReceived {
            // An incomplete copy would only remove keys.
            let mut last = self.standby.playback.last_to_play(&holdings, last_played);
            while spool.index().get(last + 1).is_some_and(|next| next.kind == Kind::Partial) {
                last += 1;
            }
            return Ok(last);
        }
        if let Some(whole) = holdings.last_whole.filter(|whole| *whole >= last_played) {
            return Ok(whole);
        }
        // Right after a switch, the data are whole without any batch.
        let is_start = last_played == 0 && self.saved.site.origin == Origin::Switch;
        ensure!(is_start, LastingError(NOT_WHOLE_ERROR.to_owned()));
        Ok(0)
    }

    /// Returns the last batch that all slots have. The operator's word for a loss also covers batches that the servers refuse.
    fn play_before_promotion(&mut self, until: Until) -> Result<u64> {
        match self.catch_up(until) {
            Err(error) if until == Until::LastReceived && error.is::<LastingError>() => {
                log(format_args!("The promotion leaves out the last writes that have arrived: {error:#}"));
                self.player.refresh_positions()?;
                self.lowest_batch()
            }
            played => played,
        }
    }

    fn lowest_batch(&mut self) -> Result<u64> {
        let journal = self.spool().journal;
        let lowest = self.player.lowest_position()?.filter(|at| at.journal == journal);
        Ok(lowest.map_or(0, |at| at.batch))
    }

    fn promote(&mut self, until: Until) -> Result<String> {
        let mut site = self.saved.site;
        if site.role == Role::Source && self.player.positions()?.contains(&Some(Position::VOID)) {
            site = site.fenced_unheard();
        }
        let peer = self.link.state().connected_peer().map(|peer| peer.site);
        ensure!(!peer.is_some_and(|peer| site.is_replaced_by(&peer)), OUTDATED_ERROR);
        let batch = if site.role == Role::Standby {
            self.play_before_promotion(until).context("nothing was changed")?
        } else {
            0
        };
        let time = self.spool().index().last_whole_until(batch).map(|whole| shown_time(whole.time));
        // A standby that has never met its source begins a pair of its own.
        let is_alone = site.pair_id == 0;
        let site = if is_alone { Site { role: site.role, ..Site::new_source(rand::random()) } } else { site };
        let refusal = || format!("nothing was changed: the role of this site is {}", site.role.name());
        let promoted = site.promoted(batch).with_context(refusal)?;
        self.enter_state(promoted)?;
        let loss_text = match (until, time) {
            (Until::LastReceived, _) => " Keys and parts of transactions may be missing.".to_owned(),
            (Until::LastWhole, Some(time)) => format!(" Nothing is lost that was acknowledged before {time}."),
            (Until::LastWhole, None) => String::new(),
        };
        let other_side_text = if self.saved.is_migration {
            "The link stops no writes at the other side, and quorate link status reports any."
        } else if is_alone {
            "This link has never met the other site, and can't fence it. Stop that site yourself."
        } else {
            "The other site accepts writes until this link reaches it."
        };
        let mut text = format!("This site accepts writes now.{loss_text}\n{other_side_text}");
        if let Some(why) = &self.link.state().problems.fence {
            text += &format!(
                "\nIn its last trial, this link could not fence the old servers, so stop them yourself: {why}"
            );
        }
        Ok(text)
    }

    fn rejoin(&mut self, order: &Order) -> Result<String> {
        if let Role::Fencing { batch, .. } = self.saved.site.role {
            retry(GRACE, || self.set_aside(batch))?;
        }
        let site = self.saved.site;
        let peer = self.link.state().peer.as_ref().map(|peer| peer.site);
        let refusal = || format!("nothing was changed: the role of this site is {}", site.role.name());
        let next = site.rejoined(peer.as_ref()).with_context(refusal)?;
        let mut text =
            "This site is the standby, and takes the data of the source. quorate link status shows when it has them."
                .to_owned();
        retry(GRACE, || self.player.refresh_positions()).context("nothing was changed")?;
        if matches!(order, Order::Rejoin)
            && let Some(directory) =
                replaced::save(&self.link).context("nothing was changed; --discard goes on without saving")?
        {
            text += &format!(
                "\nIts earlier keys are in {}. Delete them when you no longer need them.",
                directory.display()
            );
        }
        retry(GRACE, || {
            require_no_rival(&self.link.local)?;
            self.player.refresh_positions()?;
            self.player.close_open_slots(Position::VOID)?;
            if self.is_journal_set_back()? {
                self.player.move_closed_slots(Position::VOID)?;
            }
            Ok(())
        })?;
        // The users of a fenced site have come from its own time as the source, so the new source decides about them.
        if site.role == Role::Fenced {
            let catalog = Reader::new(&self.link.local).catalog()?;
            self.save(|saved| saved.note_users(&catalog))?;
        }
        self.enter_state(next)?;
        // Servers that expect this link count as its own.
        retry(GRACE, || self.link.local.register(&next.registration()))?;
        self.standby.last_accepted = self.spool().index().last_number();
        self.standby.playback.on_consent();
        Ok(text)
    }

    /// Waits until the standby's link has stored all writes up to now.
    fn deliver_last_writes(&mut self) -> Result<()> {
        ensure!(self.link.state().connected_standby().is_some(), "its link is not connected");
        ensure!(self.link.state().recording.is_some(), "this link has no journal yet");
        let last = self.ensure_recording().await_cut(GRACE)?;
        let has_arrived = self
            .link
            .await_until(GRACE, |state| state.peer.as_ref().is_some_and(|peer| peer.last_stored.number >= last));
        ensure!(has_arrived, "it is behind");
        Ok(())
    }

    /// Waits until the spool of this standby has all writes up to now.
    fn fetch_last_writes(&mut self) -> Result<()> {
        let last = match &self.link.options.peer {
            None => self.ensure_recording().await_cut(SILENCE_LIMIT)?,
            Some(source) => u64::decode(&self.link.dial(source)?.order(Order::Cut)?)
                .context("the other link runs another release")?,
        };
        retry(GRACE, || {
            ensure!(self.spool().index().last_number() >= last, "the standby is behind");
            Ok(())
        })
    }

    /// Returns the time before which this standby then has all writes.
    fn play_last_writes(&mut self) -> Result<Option<UnixMs>> {
        // The source may be gone. The time then shows what is missing.
        let _ = self.fetch_last_writes();
        let last = self.catch_up(Until::LastWhole)?;
        Ok(self.spool().index().last_whole_until(last).map(|whole| whole.time))
    }

    fn end(&mut self, opens_servers: bool) -> Result<String> {
        let site = self.saved.site;
        let link = std::sync::Arc::clone(&self.link);
        let is_settled = matches!(site.role, Role::Source | Role::Standby | Role::Fenced);
        ensure!(is_settled, "nothing was changed: this site is {}. Let that end first", site.role.name());
        let mut text = "The link has ended.".to_owned();
        let is_migrated = self.saved.is_migration && site.role == Role::Source;
        if is_migrated && let Origin::Promotion { batch, .. } = site.origin {
            // The old servers may be gone already.
            let limit = if link.source().primaries_of_all_slots().is_ok() { GRACE } else { SILENCE_LIMIT };
            let cut = self.ensure_recording().await_cut(limit);
            if let Err(error) = &cut {
                text +=
                    &format!("\nThe last writes at the old servers could not be read, so check them yourself: {error}");
            }
            let last = cut.unwrap_or_else(|_| self.spool().index().last_number());
            let deletions = self.late_writes.deletions(link.source());
            let files =
                set_aside::write(&self.spool(), batch, last, &link.options.dir, deletions, self.late_catalog(batch)?)?;
            if !files.is_empty() {
                let names = Vec::from_iter(files.iter().map(|file| file.display().to_string())).join(" and ");
                let warning = set_aside::snapshot_warning(&link.options.dir);
                text += &format!("\nLater changes at the old servers are in {names}{warning}.");
            }
        }
        if site.role == Role::Source
            && !is_migrated
            && let Err(error) = self.deliver_last_writes()
        {
            text += &format!(" The standby may lack the last writes: {error:#}.");
        }
        if site.role == Role::Standby && (opens_servers || self.require_sole_writer().is_ok()) {
            match self.play_last_writes() {
                Ok(Some(time)) => text += &format!(" This site has all writes before {}.", shown_time(time)),
                Ok(None) => {}
                Err(_) if opens_servers => {
                    self.catch_up(Until::LastReceived)?;
                    text += " The copy was not complete.";
                }
                Err(_) => text += " This site lacks writes of the source.",
            }
        }
        if opens_servers && !site.role.writes_journal() {
            retry(GRACE, || self.player.open_all())?;
        } else if !site.role.writes_journal() {
            text += " The servers refuse writes. To open them, send JOURNAL RELEASE to each primary, at the port that \
                     quorate status shows.";
        }
        self.stop_recording();
        link.local.forget(&self.saved.link_name)?;
        if let Some(foreign) = &link.foreign
            && foreign.primaries_of_all_slots().is_ok()
        {
            foreign.forget(&self.saved.link_name)?;
        }
        self.save(|saved| saved.is_ended = true)?;
        Spool::remove(&link.options.dir, self.saved.journal_id())?;
        Ok(text)
    }
}
