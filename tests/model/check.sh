#!/bin/sh
# Checks the model of the sync set with spin. All rules together must pass, and the model must fail without any one of them.
# With arguments, it runs one search: [OLD_DISKS=1] [LOG_TERMS=1] check.sh SERVERS TERMS MEMBERSHIPS [REMOVED_RULE]
# `check.sh reads` and `check.sh returns` check only the model of that name.
set -eu
old_disks=${OLD_DISKS:-0}
log_terms=${LOG_TERMS:-0}
command -v spin >/dev/null || { echo 'The model needs spin and a C compiler: apt-get install spin gcc' >&2; exit 2; }
models=$(realpath "$(dirname "$0")")
work=$(mktemp -d)
trap 'rm -r "$work"' EXIT
cd "$work"

# judge TITLE REMOVED_RULE: prints the result of the search that spin has prepared, and fails unless it is the expected one.
judge() {
    # A short way to a violation is found sooner without the compiler's optimizations.
    cc -w "-O$([ -z "$2" ] && echo 1 || echo 0)" -DSAFETY -DNOREDUCE -DMEMLIM=8000 -o pan pan.c
    ./pan -n -E -m1000000 -w22 >report || true
    states=$(sed -n 's/^ *\([0-9.e+]*\) states, stored.*/\1/p' report)
    violation=$(sed -n 's/^pan:1: assertion violated *\(.*\) (at depth.*/\1/p' report)
    printf '%s, %s: %s states, %s\n' "$1" "${2:-all rules}" "$states" "${violation:+violates }${violation:-no violation}"
    if [ -n "$2" ]; then
        [ -n "$violation" ]
    elif ! grep -q 'errors: 0' report || grep -q 'Search not completed\|depth too small\|MEMLIM' report; then
        cat report
        return 1
    fi
}

search() {
    spin -a -DSERVERS="$1" -DTERMS="$2" -DMEMBERSHIPS="$3" -DOLD_DISKS="$old_disks" -DLOG_TERMS="$log_terms" ${4:+"-D$4"} \
        "$models/sync-set.pml"
    judge "$1 servers, $2 terms, $3 memberships, $old_disks old disks" "${4:-}"
}

search_reads() {
    for rule in "" LEASES_TO_ANY_REPLICA READS_FROM_ARRIVAL OUTLASTS_LEADER FORGETS_READERS RESIGNS_WITH_READERS READS_UNCOMMITTED \
        CHECKS_LEASE_EARLY OVERTAKES_OWN_WRITE IGNORES_EXPIRY FORGETS_DELETIONS KEEPS_LEASES_IN_MIGRATION TAKES_RECALLED_GRANT; do
        spin -a -DBUG="${rule:-NONE}" "$models/reads.pml"
        judge reads "$rule"
    done
}

search_returns() {
    for rule in "" BLOCKED_BY_OUTSIDER FOLLOWS_OLDER_MEMBERSHIP LEADS_WITH_OLD_MEMBERSHIP COUNTS_LONE_ELECTIONS SENDS_UNSAVED; do
        spin -a -DBUG="${rule:-NONE}" "$models/returns.pml"
        judge returns "$rule"
    done
}

if [ $# -gt 1 ]; then
    search "$@"
    exit
fi
if [ $# -eq 1 ]; then
    "search_$1"
    exit
fi
search_reads
search_returns
# Each removed rule gets the smallest sizes at which it matters, because the search takes long ways first.
for rule in FORGETS_MEMBER LEADS_UNLISTED LEADS_INCOMPLETE REPLACES_FREELY COMPARES_EARLY LEAVES_COMPLETE MOVES_UNCOVERED; do
    search 3 1 1 $rule
done
for rule in REMOVES_EARLY JOINS_UNCOUNTED ELECTS_OUTDATED CHANGES_TWO_VOTERS; do search 3 1 2 $rule; done
for rule in VOTES_TWICE SKIPS_PROMISES FORGETS_PROMISES SKIPS_SET_ASIDE; do search 3 2 2 $rule; done
for rule in ACCEPTS_OLD_TERMS JOINS_BEHIND; do search 3 2 3 $rule; done
search 3 2 3

old_disks=1
for rule in BELIEVES_OWN_DISK BELIEVES_OTHER_DISK PASSES_WITH_ONE_DISK; do search 3 1 1 $rule; done
search 3 2 2

# Terms in the logs multiply the states, so only these searches have them.
log_terms=1
search 3 2 2 TRUSTS_CUT_TERM
search 3 2 2
old_disks=0
search 3 2 2 RECORDS_EARLY
