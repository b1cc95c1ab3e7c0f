//! Tests that the server reads each of its text files as editors and other systems save it.

use std::fs;

use quorate_interop::{Server, Talk, await_that, binary, free_port};

type Form = fn(&str) -> Vec<u8>;

const FORMS: [(&str, Form); 4] = [
    ("CRLF", |text| text.replace('\n', "\r\n").into_bytes()),
    ("CR", |text| text.replace('\n', "\r").into_bytes()),
    ("a byte-order mark", |text| format!("\u{feff}{text}").into_bytes()),
    ("UTF-16", |text| {
        format!("\u{feff}{}", text.replace('\n', "\r\n")).encode_utf16().flat_map(u16::to_le_bytes).collect()
    }),
];

#[test]
fn the_configuration_the_users_the_nodes_and_the_manifest_are_read_in_every_form() {
    for (name, form) in FORMS {
        let bus = free_port().to_string();
        let options =
            ["--cluster-enabled", "yes", "--cluster-port", &bus, "--appendonly", "yes", "--appendfsync", "always"];
        let mut server = Server::start(&options);
        let directory = server.directory().to_owned();
        let id = server.id();
        await_that("the id is on disk", || server.read("nodes.conf").contains(&id));
        let library = "#!lua name=kept\nredis.register_function('f', function() return 1 end)";
        server.connect().call(&["FUNCTION", "LOAD", library]).unwrap();
        server.kill();
        let save = |file: &str, text: &str| fs::write(directory.join(file), form(text)).unwrap();
        for file in ["nodes.conf", "appendonlydir/appendonly.aof.manifest"] {
            save(file, &server.read(file));
        }
        let place = directory.display();
        save("main.conf", &format!("# don't edit\ninclude {place}/part.conf\naclfile {place}/users.acl\n"));
        save("part.conf", "# the limit\nmaxmemory 64mb\n");
        save("users.acl", "# ours\nuser alice on >secret ~* +@all\nUSER\tbob  on nopass\n");
        server.kill_and_start(&[binary(), "server".into(), directory.join("main.conf").into()], &options);
        let mut client = server.connect();
        assert_eq!(client.ask("CLUSTER MYID"), id, "{name}");
        let memory = client.ask("INFO memory");
        assert!(memory.contains("maxmemory:67108864") && memory.contains("number_of_libraries:1"), "{name}: {memory}");
        client.order("AUTH alice secret; CONFIG REWRITE; AUTH bob any");
        assert!(server.read("main.conf").starts_with("# don't edit\ninclude "), "{name}");
    }
}
