//! Checks the archive against a real S3 server.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use quorate_archive::Archive;
use quorate_interop::s3::{ACCESS_KEY, S3};
use quorate_interop::{Traffic, await_that, side_by_side};

pub(super) fn check_operations_and_refusals(s3: &S3) {
    let archive = s3.archive("a b+ü/shop");
    let large = vec![7; 9 << 20];
    s3.archive("a b+ü/shop2").put("other", b"").unwrap();
    assert_eq!((archive.list("").unwrap(), archive.get("1/a").unwrap()), (vec![], None));
    for content in [&b""[..], &large, b"small"] {
        archive.put("1/a", content).unwrap();
        assert!(archive.get("1/a").unwrap().unwrap() == content);
        assert_eq!(archive.list("1").unwrap()[0].bytes, content.len() as u64);
    }
    // A page has 1,000 names.
    let names: Vec<String> = (0..1001).map(|index| format!("10/{index:04}")).collect();
    side_by_side(names.chunks(251), |names| {
        for name in names {
            archive.put(name, b"").unwrap();
        }
    });
    for _ in 0..2 {
        archive.delete("1/a").unwrap();
    }
    assert_eq!(archive.list("1").unwrap(), []);
    assert_eq!(Vec::from_iter(archive.list("").unwrap().into_iter().map(|object| object.name)), names);

    let wrong = s3.environment().into_iter().chain([("AWS_SECRET_ACCESS_KEY".into(), "wrong".into())]);
    let denied = Archive::open_with(&s3.location("shop"), wrong).unwrap();
    let missing = Archive::open_with("s3://missing/shop", s3.environment()).unwrap();
    for (error, remedy) in [
        (denied.put("a", &large).err(), "Check the access key"),
        (denied.get("a").err(), "Check the access key"),
        (missing.list("").err(), "Create the bucket"),
        (missing.get("a").err(), "Create the bucket"),
        (missing.put("a", b"").err(), "bucket"),
    ] {
        let text = format!("{error:?}");
        assert!(text.contains(remedy) && !text.contains(ACCESS_KEY), "{remedy}: {text}");
    }
}

pub(super) fn kill_during_uploads(s3: &mut S3) {
    let archive = s3.archive("shop");
    let next = AtomicUsize::new(0);
    let content = |index: usize| index.to_le_bytes().repeat(1 << (index % 18));
    let upload = |_, traffic: &Traffic| {
        while traffic.goes_on() && next.load(Relaxed) < 1000 {
            let index = next.fetch_add(1, Relaxed);
            archive.put(&format!("1/{index}"), &content(index)).unwrap();
        }
    };
    Traffic::during(0..4, upload, |_| {
        await_that("uploads are under way", || next.load(Relaxed) > 50);
        s3.restart();
    });
    let count = next.into_inner();
    println!("{count} objects");
    assert_eq!(archive.list("").unwrap().len(), count);
    for index in 0..count {
        assert!(archive.get(&format!("1/{index}")).unwrap() == Some(content(index)), "object {index} is lost");
    }
}
