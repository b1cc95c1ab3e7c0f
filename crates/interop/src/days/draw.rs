//! Draws a day from a seed, and counts what was drawn.
//!
//! Each day uses only a few of the settings and actions (swarm testing). A day with everything would hide the faults that
//! need several steps of one kind.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use clap::ValueEnum;
use quorate_stdx::Rng;

use super::day::{Action, Day, Setting, Step};
use super::model::{ALTERNATIVES, Model, OF_PROFILE};
use crate::drawing::one_of;
use crate::harness::Topology;
use crate::harness::runs::name;

/// Attempts to draw a day, or a step, before the restrictions count as impossible.
const ATTEMPTS: usize = 1000;
/// These fit every day. They are drawn last, so a seed gives the same day with and without them.
const OFFSITE: [Setting; 2] = [Setting::Backup, Setting::Standby];

/// Limits what is drawn.
#[derive(Debug, Clone, clap::Args)]
#[command(next_help_heading = "What is drawn")]
pub struct Restrictions {
    /// Draw only these topologies.
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    pub topology: Vec<Topology>,
    /// Switch these settings on in every day; all-released makes every day an upgrade.
    #[arg(long, value_name = "SETTING,...", value_delimiter = ',')]
    pub with: Vec<Setting>,
    /// Begin no day with these settings.
    #[arg(long, value_name = "SETTING,...", value_delimiter = ',', hide_possible_values = true)]
    pub without: Vec<Setting>,
    /// Draw only these actions and accidents.
    #[arg(long, value_name = "ACTION,...", value_delimiter = ',')]
    pub only: Vec<Action>,
    /// Never draw these actions and accidents.
    #[arg(long, value_name = "ACTION,...", value_delimiter = ',', hide_possible_values = true)]
    pub except: Vec<Action>,
    /// Put every day under pressure: a full cache, limits for clients, slow and hung disks, or wrong clocks.
    #[arg(long)]
    pub pressure: bool,
    /// Play only short days of a store with shared or partial faults. Half of their steps also destroy a host.
    #[arg(long)]
    pub shared_faults: bool,
    /// Number of steps of a day; 2 with --shared-faults.
    #[arg(long, default_value_t = 6, default_value_if("shared_faults", "true", "2"))]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    pub steps: u16,
}

impl Default for Restrictions {
    fn default() -> Restrictions {
        let (topology, with, without, only, except) = Default::default();
        Restrictions { topology, with, without, only, except, pressure: false, shared_faults: false, steps: 6 }
    }
}

impl Restrictions {
    fn permit(&self, action: Action) -> bool {
        (self.only.is_empty() || self.only.contains(&action)) && !self.except.contains(&action)
    }
}

/// Draws the day of a seed.
///
/// # Errors
/// No day fits the restrictions.
pub fn draw(seed: u64, restrictions: &Restrictions) -> Result<Day, String> {
    let mut rng = Rng::new(seed);
    let day = (0..ATTEMPTS).find_map(|_| {
        let model = deployment(&mut rng, restrictions)?;
        let steps = steps(&mut rng, model.clone(), restrictions)?;
        Some(Day { topology: model.topology, settings: model.settings, steps })
    });
    let mut day = day.ok_or("no day fits these options; allow more topologies, settings or actions")?;
    let drawn = OFFSITE.into_iter().filter(|setting| rng.below(100) < percent(*setting, restrictions));
    day.settings.extend(drawn.filter(|setting| !restrictions.without.contains(setting)));
    Ok(day)
}

/// A seed that follows from the present commit.
///
/// # Errors
/// git names no commit.
pub fn seed_of_commit() -> Result<u64, String> {
    let output = Command::new("git").args(["-C", env!("CARGO_MANIFEST_DIR"), "rev-parse", "HEAD"]).output();
    let hash = output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default();
    let seed = hash.get(..8).and_then(|start| u64::from_str_radix(start, 16).ok());
    seed.ok_or_else(|| "git does not name the present commit; use --seed".to_owned())
}

/// The percentage of days that have a setting, if it fits. The alternatives of a group share one draw.
fn percent(setting: Setting, restrictions: &Restrictions) -> u64 {
    let has_pressure = restrictions.pressure;
    match setting {
        // An expiry and a stalled reader need these.
        Setting::Tls | Setting::Maxmemory if restrictions.shared_faults => 60,
        // A cache takes the most processor time.
        Setting::Cache if has_pressure => 30,
        Setting::Always | Setting::Expiries | Setting::Databases if has_pressure => 45,
        _ if setting.is_pressure() && has_pressure => 40,
        _ if setting.is_pressure() => 10,
        // Each step waits for Prometheus.
        Setting::Prometheus => 15,
        Setting::Durable => 50,
        Setting::Rdb | Setting::Everysec | Setting::Always => 25,
        Setting::Password | Setting::Users | Setting::Ipv6 | Setting::SlowLoad | Setting::LargeValue => 20,
        Setting::Tls | Setting::TlsBesidePlain | Setting::SomeRedis | Setting::SomeValkey => 12,
        Setting::Delay | Setting::LongDelay | Setting::SomeReleased | Setting::AllReleased => 8,
        _ => 33,
    }
}

fn deployment(rng: &mut Rng, restrictions: &Restrictions) -> Option<Model> {
    let topologies = if restrictions.topology.is_empty() { Topology::value_variants() } else { &restrictions.topology };
    let weighted = |topology: &Topology| match topology {
        // production.md recommends it.
        Topology::Store => vec![*topology; 4],
        // Clusters have more kinds of steps.
        Topology::Cluster | Topology::JoinedCluster | Topology::StorePairs => vec![*topology; 2],
        _ => vec![*topology],
    };
    let topology = one_of(rng, &topologies.iter().flat_map(weighted).collect::<Vec<_>>());
    let needed: &[Setting] = match topology {
        Topology::Witness => &[Setting::Durable],
        _ if topology.has_profile() => &OF_PROFILE,
        _ => &[],
    };
    let mut model = Model::new(topology, restrictions.with.iter().chain(needed).copied().collect());
    if model.conflict().is_some() || restrictions.without.iter().any(|setting| model.has(*setting)) {
        return None;
    }
    let is_single = |setting: &&Setting| !ALTERNATIVES.iter().any(|group| group.contains(setting));
    let singles = Setting::value_variants().iter().filter(is_single).map(std::slice::from_ref);
    let mut groups: Vec<&[Setting]> = singles.chain(ALTERNATIVES).collect();
    groups.retain(|group| !OFFSITE.contains(&group[0]));
    // Of two settings that exclude each other, the earlier one stays.
    groups.sort_by_key(|group| group[0].is_pressure() != restrictions.pressure);
    for group in groups {
        let point = rng.below(100);
        let mut bound = 0;
        let drawn = group.iter().copied().find(|setting| {
            bound += percent(*setting, restrictions);
            point < bound
        });
        if let Some(setting) = drawn.filter(|setting| !restrictions.without.contains(setting))
            && model.settings.insert(setting)
            && model.conflict().is_some()
        {
            model.settings.remove(&setting);
        }
    }
    (model.has_pressure() || !restrictions.pressure).then_some(model)
}

fn steps(rng: &mut Rng, mut model: Model, restrictions: &Restrictions) -> Option<Vec<Step>> {
    // Some actions need a setting, or a cluster. Those are in the swarm more often, to make up for it.
    let is_rare = |action: Action| {
        !Model::new(Topology::Sentinel, BTreeSet::new()).allows(Step { action, pick: 0, accident: None })
    };
    let percent = |action: Action| match action {
        _ if restrictions.shared_faults => 100 * u64::from(action.is_shared_fault()),
        Action::StalledReader | Action::ExpiredCertificates | Action::Standstill => 60,
        _ if action.needs_store() => 25,
        _ if is_rare(action) || restrictions.pressure && action.is_pressure() => 60,
        _ => 25,
    };
    let mut swarm = Action::value_variants().to_vec();
    swarm.retain(|action| model.topology.has_profile() || !action.needs_store());
    swarm.retain(|action| rng.below(100) < percent(*action) && restrictions.permit(*action));
    let has_interruptions = rng.below(3) == 0;
    let begins_with_upgrade = model.has(Setting::AllReleased);
    if begins_with_upgrade {
        swarm.retain(|action| *action != Action::Upgrade);
    }
    let mut steps = Vec::new();
    for index in 0..restrictions.steps {
        let actions = if begins_with_upgrade && index == 0 { &[Action::Upgrade] } else { &swarm[..] };
        let mut candidates = (0..if actions.is_empty() { 0 } else { ATTEMPTS }).map(|_| {
            let action = one_of(rng, actions);
            let pick = rng.below(Step::PICKS.into()) as u8;
            let accident = match action.is_shared_fault() {
                true => Action::Destroy,
                false => one_of(rng, &[Action::Kill, Action::Pause, Action::Partition, Action::LoseData]),
            };
            let may_interrupt = has_interruptions || action.is_shared_fault();
            let is_interrupted = may_interrupt && rng.below(2) == 0 && restrictions.permit(accident);
            Step { action, pick, accident: is_interrupted.then_some(accident) }
        });
        let step = candidates.find(|step| model.allows(*step))?;
        model.apply(step);
        steps.push(step);
    }
    Some(steps)
}

/// Says in how many days each topology and setting was drawn, and in how many steps each action.
pub(super) fn tally(days: &[Day]) -> String {
    let steps = || days.iter().flat_map(|day| &day.steps);
    let mut accidents = BTreeMap::<String, usize>::new();
    for accident in steps().filter_map(|step| step.accident) {
        *accidents.entry(name(accident)).or_default() += 1;
    }
    let accidents: Vec<String> = accidents.iter().map(|(name, count)| format!("{name} {count}")).collect();
    format!(
        "topologies: {}\nsettings: {}\nsteps: {}\naccidents in the middle of a step: {}\n",
        counts(|topology| days.iter().filter(|day| day.topology == topology).count()),
        counts(|setting| days.iter().filter(|day| day.settings.contains(&setting)).count()),
        counts(|action| steps().filter(|step| step.action == action).count()),
        if accidents.is_empty() { "none".to_owned() } else { accidents.join(", ") },
    )
}

fn counts<T: ValueEnum + Copy>(count: impl Fn(T) -> usize) -> String {
    let each = T::value_variants().iter().map(|value| format!("{} {}", name(*value), count(*value)));
    each.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn days(restrictions: &Restrictions) -> Vec<Day> {
        (0..300).map(|seed| draw(seed, restrictions).unwrap()).collect()
    }

    #[test]
    fn a_seed_always_gives_the_same_possible_day() {
        let all = days(&Restrictions::default());
        assert_eq!(all, days(&Restrictions::default()));
        assert_eq!(all.iter().map(Day::to_string).collect::<BTreeSet<_>>().len(), all.len());
        for day in &all {
            assert_eq!(day.to_string().parse().as_ref(), Ok(day));
        }
    }

    #[test]
    fn everything_is_drawn_sometimes_and_nothing_always() {
        let all = days(&Restrictions::default());
        let text = tally(&all);
        assert!(!text.contains(" 0,") && !text.contains(" 0\n"), "{text}");
        assert_eq!(text.lines().last().unwrap().split(',').count(), 5, "{text}");
        for setting in Setting::value_variants() {
            assert!(all.iter().any(|day| !day.settings.contains(setting)), "{setting:?}");
        }
    }

    #[test]
    fn restrictions_hold_in_every_day() {
        let restrictions = Restrictions {
            topology: vec![Topology::Cluster, Topology::Witness],
            with: vec![Setting::Durable, Setting::AllReleased],
            without: vec![Setting::Names],
            except: vec![Action::Kill],
            steps: 3,
            ..Restrictions::default()
        };
        for day in days(&restrictions) {
            assert!(restrictions.topology.contains(&day.topology) && day.steps.len() == 3, "{day}");
            assert!(day.settings.contains(&Setting::Durable) && !day.settings.contains(&Setting::Names), "{day}");
            assert!(day.has_action(Action::Upgrade) && !day.has_action(Action::Kill), "{day}");
            assert!(day.steps.iter().all(|step| step.accident != Some(Action::Kill)), "{day}");
        }
    }

    #[test]
    fn days_with_pressure_all_have_some_and_draw_each_kind_often() {
        let all = days(&Restrictions { pressure: true, ..Restrictions::default() });
        assert!(all.iter().all(|day| day.settings.iter().any(|setting| setting.is_pressure())));
        for setting in Setting::value_variants().iter().filter(|setting| setting.is_pressure()) {
            assert!(all.iter().filter(|day| day.settings.contains(setting)).count() > 60, "{setting:?}");
        }
        for action in Action::value_variants().iter().filter(|action| action.is_pressure()) {
            assert!(all.iter().filter(|day| day.has_action(*action)).count() > 40, "{action:?}");
        }
    }

    #[test]
    fn days_with_shared_faults_have_no_other_steps_and_draw_each_with_and_without_a_destruction() {
        let all = days(&Restrictions { shared_faults: true, steps: 2, ..Restrictions::default() });
        assert!(all.iter().all(|day| day.topology.has_profile()));
        for action in Action::value_variants() {
            for destroys in [false, true] {
                let steps = all.iter().flat_map(|day| &day.steps);
                let count = steps.filter(|step| step.action == *action && step.destroys() == destroys).count();
                assert!(if action.is_shared_fault() { count > 12 } else { count == 0 }, "{action:?}: {count}");
            }
        }
    }

    #[test]
    fn restrictions_that_exclude_each_other_are_refused() {
        let restrictions = Restrictions { with: vec![Setting::Durable, Setting::SomeRedis], ..Restrictions::default() };
        assert!(draw(1, &restrictions).is_err());
    }

    #[test]
    fn the_tally_counts_days_and_steps() {
        let text = tally(&["cluster tls kill,kill,handover+pause".parse().unwrap()]);
        for part in [" cluster 1,", " sentinel 0,", " tls 1,", " kill 2,", "step: pause 1\n"] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }
}
