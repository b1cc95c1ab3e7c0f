//! Runs the code of docs/applications.md with the TLS and the password of `quorate init`.

use quorate_interop::Hosts;

use crate::compatibility::applications::outlast_at;

#[test]
fn the_code_for_applications_connects_as_it_stands_and_outlasts_a_failover() {
    let Some(mut shop) = Hosts::store("") else { return };
    let [primary, replica, _] = shop.roles();
    let host = format!("{}.{replica}", shop.network);
    let place = shop.place.path().to_owned();
    outlast_at(&place, &host, "production", &[], |_| shop.kill(primary));
}
