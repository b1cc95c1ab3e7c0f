//! Tests that a backup or a link that stalls is shown everywhere, and holds no operation up.

use quorate_interop::browser::Browser;
use quorate_interop::dashboard::Dashboard;
use quorate_interop::{Hosts, Ran, Talk, alerts, connect, metrics, peers, skip_unless, tool};

#[test]
fn each_view_shows_the_age_and_its_reason_as_text() {
    const REASON: &str = "<b>the bucket</b> says \"no\", twice";
    let server = metrics::server("");
    assert_eq!(server.ask("JOURNAL REGISTER s3://shop backup 0; JOURNAL REGISTER link-1 link 1"), "0; 0");
    server.call(&["JOURNAL", "REPORT", "s3://shop", "1000000", REASON]);
    server.call(&["JOURNAL", "REPORT", "link-1", "31000", "\x1b[2J can't copy: the key private is too large"]);
    let page = server.metrics();
    assert!(page.contains(&format!("problem={REASON:?}}} 1")) && !page.contains("private"), "{page}");
    assert!(page.contains("quorate_backup_age_seconds{name=\"s3://shop\"} 10"), "{page}");
    if peers::has_program("promtool") {
        alerts::check(&[("a".to_owned(), Some(page))], &["QuorateBackupStalled", "QuorateLinkStalled"], false).unwrap();
    }
    let status = |options: &str| tool(&format!("status {} {options}", server.address()));
    let Ran { code, out: text, .. } = status("");
    assert!(code == Some(1) && text.contains(REASON) && text.contains(" s behind") && !text.contains('\x1b'), "{text}");
    status("--nodes-only").must();
    let backup = &status("--json").json()["journals"][1];
    assert!(backup["problem"] == REASON && backup["lag_seconds"].as_f64() >= Some(1000.0), "{backup}");

    let Some(browser) = Browser::start(1440, 1000) else { return };
    let dashboard = Dashboard::watch(&[server.address()], &[]);
    browser.open(&dashboard.url());
    browser.await_that(&format!(
        "return document.querySelector('#journals:not([hidden])')?.innerText.includes({REASON:?})"
    ));
    browser.save_picture("stalls.png");
    browser.require_no_barriers();
}

#[test]
fn alerts_judge_each_deployment_by_its_newest_report() {
    skip_unless!(peers::has_program("promtool"));
    let server = |labels: &str, is_stalled: u8| {
        let ages = ["backup_age", "link_lag", "journal_silent"];
        let ages = ages.map(|name| format!("quorate_{name}_seconds{{{labels},name='n'}} 99"));
        let flags =
            ["lag", "silence"].map(|by| format!("quorate_journal_stalled{{{labels},name='n',by='{by}'}} {is_stalled}"));
        [&ages[..], &flags].concat()
    };
    let all = ["QuorateBackupStalled", "QuorateLinkStalled", "QuorateJournalSilent"];
    for (other, firing) in [("job='a',instance='2'", &[][..]), ("job='b'", &all)] {
        let lines = [server("job='a'", 0), server(other, 1)].concat();
        alerts::check_series(&lines, firing, false).unwrap();
    }
}

#[test]
fn a_primary_hands_over_and_leaves_while_a_backup_stalls() {
    let local = Hosts::up("replication");
    assert_eq!(connect(local.first_port()).ask("JOURNAL REGISTER /b backup 0; JOURNAL REPORT /b 99000 full"), "0; OK");
    assert_eq!(local.tool("status").code, Some(1));
    local.must("up remove server-1");
}
