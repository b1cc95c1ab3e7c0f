//! Lets sites compete for the writes of clients, and backups for a location. Orders are repeated and arrive late, and processes
//! sleep and restart, also with the folder of an earlier term.

use quorate_sim::{assert_all_pass, assert_caught};
use quorate_stdx::{Mono, Rng, seeds};

use crate::mistake::{Mistake, PLANTED};
use crate::{Claim, Lease, Role, Site, Tenant};

const LAST_BATCH: u64 = 7;

/// At most one site takes writes, and the site that the operator has named last keeps them.
fn switch_sites(rng: &mut Rng) -> Result<(), String> {
    let mut sites = [Site::new_source(rng.next_u64()), Site::NEW_STANDBY];
    // The state of the other site, as each has last heard of it.
    let mut heard = [sites[1], sites[0]];
    // The terms of all requests that each site was sent. Any of them may arrive again.
    let mut requests = [Vec::new(), Vec::new()];
    let mut wanted = 0;
    let mut old_folders = sites;
    for _ in 0..300 {
        let at = rng.below(2) as usize;
        let site = sites[at];
        match (rng.below(7), site.role) {
            (0, _) if sites[wanted].role == Role::Source => wanted = at,
            (1, _) if at == wanted && site.follows(&heard[at]) => requests[1 - at].push(site.term),
            (1, _) => {}
            (2, _) if !requests[at].is_empty() => {
                sites[at] = site.yielding(requests[at][rng.below(requests[at].len() as u64) as usize])
            }
            (3, _) => heard[at] = sites[1 - at],
            (4, Role::Closing) => sites[at].role = Role::Closed { last_batch: LAST_BATCH },
            (5, Role::Closing | Role::Opening) => sites[at].role = Role::Source,
            (4, Role::Fencing { .. }) => sites[at].role = Role::Standby,
            (6, _) if rng.below(4) == 0 => old_folders[at] = site,
            (6, Role::Source | Role::Standby) if (1..site.term).contains(&old_folders[at].term) => {
                sites[at] = old_folders[at].after_start(&site.registration(), site.role == Role::Source);
            }
            _ => sites[at] = site.after_meeting(&heard[at], Some(LAST_BATCH - rng.below(2))),
        }
        if sites.iter().all(|site| matches!(site.role, Role::Source | Role::Closing | Role::Opening)) {
            return Err(format!("two writers: {sites:?}"));
        }
        if at == wanted && site.role == Role::Source && sites[at].role != Role::Source {
            return Err(format!("switched back: {sites:?}"));
        }
    }
    Ok(())
}

/// At most one backup may write, and one that renews its lease in time keeps it. No other write comes between a read and its write.
fn share_location(rng: &mut Rng) -> Result<(), String> {
    let mut tenants = [0, 1, 2].map(Tenant::new);
    let mut wakes_at = [0; 3];
    let mut stored: Option<Lease> = None;
    for second in 0..400 {
        // The clocks have nothing in common.
        let now = |at: usize| Mono((second + 1000 * at as u64) * 1_000_000);
        for (at, tenant) in tenants.iter_mut().enumerate() {
            if second < wakes_at[at] {
                continue;
            }
            let longest_pause = if rng.below(8) == 0 { 90 } else { 10 };
            wakes_at[at] = second + rng.below(longest_pause);
            let had_location = tenant.may_write(now(at));
            if rng.below(20) == 0 {
                *tenant = Tenant::new(at as u64);
            }
            if let Claim::Write(lease) = tenant.on_read(now(at), stored) {
                stored = Some(lease);
                tenant.on_written(now(at));
            } else if had_location {
                return Err(format!("two writers: backup {at} is displaced at {second} s"));
            }
        }
        if (0..tenants.len()).filter(|at| tenants[*at].may_write(now(*at))).count() > 1 {
            return Err(format!("two writers: at {second} s"));
        }
    }
    Ok(())
}

/// A running backup keeps its location from later ones, although each read and each write takes up to 4 s. It stops when the
/// storage is full, before another one may begin.
fn renew_slowly(rng: &mut Rng) -> Result<(), String> {
    let at = |second: u64| Mono(second * 1_000_000);
    let [mut holder, mut rival] = [0, 1].map(Tenant::new);
    let mut stored = None;
    let mut second = 0;
    for _ in 0..=rng.below(20) {
        let began = second;
        second += rng.below(5);
        let Claim::Write(lease) = holder.on_read(at(second), stored) else { return Err("stuck".to_owned()) };
        let landed = second + rng.below(5);
        second += 4;
        if stored.is_some()
            && (matches!(rival.on_read(at(landed), stored), Claim::Write(_)) || !holder.may_write(at(second)))
        {
            return Err(format!("two writers: a slow backup loses its location at {second} s"));
        }
        stored = Some(lease);
        rival.on_read(at(landed), stored);
        holder.on_written(at(began));
        second += rng.below(11);
    }
    for second in second..second + 60 {
        if matches!(rival.on_read(at(second), stored), Claim::Write(_)) && holder.may_write(at(second)) {
            return Err(format!("two writers: after a slow renewal, at {second} s"));
        }
    }
    Ok(())
}

fn play(seed: u64, mistake: Option<Mistake>) -> Result<(), String> {
    PLANTED.set(mistake);
    let mut rng = Rng::new(seed);
    switch_sites(&mut rng)?;
    share_location(&mut rng)?;
    renew_slowly(&mut rng)
}

#[test]
fn a_pair_of_sites_and_a_location_have_one_writer() {
    assert_all_pass(seeds(125), |seed, _| (play(seed, None), String::new()));
}

#[test]
fn one_writer_needs_terms_and_an_end_of_the_lease() {
    assert_caught(Mistake::SwitchInAnyTerm, 100, "switched back", play);
    assert_caught(Mistake::OldFolder, 100, "Site {", play);
    assert_caught(Mistake::EndlessLease, 100, "two writers", play);
    assert_caught(Mistake::UnseenRenewal, 100, "two writers", |seed, mistake| {
        PLANTED.set(mistake);
        renew_slowly(&mut Rng::new(seed))
    });
}
