//! Both ends of a connection, over a pair of sockets with small buffers.

mod renewal;

use std::io::{ErrorKind, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;

use quorate_config::{ClientAuthentication, Mode, Source, Tls};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rustls::ProtocolVersion;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use crate::{Contexts, Outgoing, Stream, Web};

/// A certificate authority, and a directory for the files.
struct Authority {
    issuer: Issuer<'static, KeyPair>,
    place: tempfile::TempDir,
}

impl Authority {
    /// It has issued the certificate `node`.
    fn new() -> Authority {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "authority");
        let key = KeyPair::generate().unwrap();
        let place = tempfile::tempdir().unwrap();
        std::fs::write(place.path().join("ca.crt"), params.self_signed(&key).unwrap().pem()).unwrap();
        let authority = Authority { issuer: Issuer::new(params, key), place };
        authority.issue("node");
        authority
    }

    /// Issues a certificate for `name`, as files `name.crt` and `name.key`.
    fn issue(&self, name: &str) {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(vec![format!("{name}.example")]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        std::fs::write(self.file(&format!("{name}.crt")), certificate.pem()).unwrap();
        std::fs::write(self.file(&format!("{name}.key")), key.serialize_pem()).unwrap();
    }

    fn file(&self, name: &str) -> std::path::PathBuf {
        self.place.path().join(name)
    }

    /// Directives for a server with the certificate `node`.
    fn settings(&self, more: &str) -> Tls {
        let path = |file: &str| self.file(file).display().to_string();
        settings(&format!(
            "tls-cert-file {}\ntls-key-file {}\ntls-client-cert-file {0}\ntls-client-key-file {1}\ntls-ca-cert-file {}\n{more}",
            path("node.crt"),
            path("node.key"),
            path("ca.crt"),
        ))
    }
}

fn settings(lines: &str) -> Tls {
    quorate_config::load(Mode::Server, &[Source::Text(lines.as_bytes().to_vec())]).unwrap().config.tls
}

fn pair() -> (UnixStream, UnixStream) {
    let (one, other) = UnixStream::pair().unwrap();
    one.set_nonblocking(true).unwrap();
    other.set_nonblocking(true).unwrap();
    (one, other)
}

/// Performs the handshake and returns the first error of either end.
fn met(server: &Contexts, client: &Outgoing) -> std::io::Result<[(Stream, UnixStream); 2]> {
    let (near, far) = pair();
    let server = server.accept().unwrap();
    let client = client.connect().unwrap();
    let mut errors = Vec::new();
    for _ in 0..20 {
        for (stream, socket) in [(&client, &far), (&server, &near)] {
            stream.advance(socket)?;
            match stream.read(socket, &mut [0; 16]) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) => errors.push(error),
                Ok(count) => assert_eq!(count, 0, "bytes from nowhere"),
            }
        }
    }
    errors.into_iter().next().map_or(Ok(()), Err)?;
    assert!(server.is_established() && client.is_established());
    Ok([(server, near), (client, far)])
}

#[test]
fn what_is_written_arrives_however_little_the_socket_takes_at_once() {
    let authority = Authority::new();
    for protocols in ["TLSv1.2", "TLSv1.3"] {
        let contexts = Contexts::load(&authority.settings(&format!("tls-protocols {protocols}"))).unwrap();
        let [(server, near), (client, far)] = met(&contexts, contexts.outgoing()).unwrap();
        let sent: Vec<u8> = (0..5_000_000_u32).map(|number| (number.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
        let mut written = 0;
        let mut arrived = Vec::new();
        let mut blocked = 0;
        let mut room = vec![0; 70_000];
        while arrived.len() < sent.len() {
            match server.write(&near, &sent[written..]) {
                Ok(count) => {
                    written += count;
                    if written < sent.len() {
                        continue;
                    }
                }
                Err(error) => {
                    assert_eq!(error.kind(), ErrorKind::WouldBlock);
                    blocked += 1;
                }
            }
            match client.read(&far, &mut room) {
                Ok(count) => arrived.extend_from_slice(&room[..count]),
                Err(error) => assert_eq!(error.kind(), ErrorKind::WouldBlock),
            }
        }
        assert!(arrived == sent, "{protocols}");
        assert!(blocked > 0, "a pair of sockets holds less than five million bytes");
        server.say_goodbye(&near);
        assert_eq!(client.read(&far, &mut room).unwrap(), 0);
    }
}

#[test]
fn a_read_that_does_not_fill_the_room_has_emptied_the_socket() {
    let contexts = Contexts::load(&Authority::new().settings("")).unwrap();
    let [(server, near), (client, far)] = met(&contexts, contexts.outgoing()).unwrap();
    for _ in 0..9 {
        assert_eq!(client.write(&far, &[7; 5000]).unwrap(), 5000);
    }
    let mut buffer = Vec::with_capacity(20_000);
    assert_eq!(server.read_behind(&near, &mut buffer).unwrap(), buffer.capacity());
    buffer.reserve_exact(200_000);
    assert_eq!(server.read_behind(&near, &mut buffer).unwrap(), 25_000);
    assert!(buffer.iter().all(|byte| *byte == 7));
    let mut peeked = [0; 1];
    let nothing = rustix::net::recv(&near, &mut peeked, rustix::net::RecvFlags::PEEK).unwrap_err();
    assert_eq!(nothing, rustix::io::Errno::AGAIN);
}

#[test]
fn an_end_that_comes_with_data_leaves_the_socket_readable() {
    let contexts = Contexts::load(&Authority::new().settings("")).unwrap();
    let [(server, near), (client, far)] = met(&contexts, contexts.outgoing()).unwrap();
    assert_eq!(client.write(&far, b"last").unwrap(), 4);
    client.say_goodbye(&far);
    assert_eq!(server.read(&near, &mut [0; 16]).unwrap(), 4);
    assert_eq!(rustix::net::recv(&near, &mut [0; 1], rustix::net::RecvFlags::PEEK), Ok((0, 0)));
    assert_eq!(server.read(&near, &mut [0; 16]).unwrap(), 0);
    assert_eq!(server.write(&near, b"reply").unwrap(), 5);
    assert_eq!(client.read(&far, &mut [0; 16]).unwrap(), 5);
}

#[test]
fn who_has_no_certificate_that_is_vouched_for_is_refused_unless_none_is_asked_for() {
    let authority = Authority::new();
    let stranger = Authority::new();
    let client = |settings: Tls| Outgoing::load(&settings, None).unwrap();
    let anonymous = client(Tls { client_certificate: None, client_key: None, ..authority.settings("") });
    let known = client(authority.settings(""));
    let unknown = client(Tls { authorities: authority.settings("").authorities, ..stranger.settings("") });
    for (word, accepts) in [("yes", [true, false, false]), ("optional", [true, true, false]), ("no", [true; 3])] {
        let server = Contexts::load(&authority.settings(&format!("tls-auth-clients {word}"))).unwrap();
        for (client, accepts) in [&known, &anonymous, &unknown].into_iter().zip(accepts) {
            assert_eq!(met(&server, client).is_ok(), accepts, "{word}");
        }
    }
    let distrustful = client(stranger.settings(""));
    let server = Contexts::load(&authority.settings("tls-auth-clients no")).unwrap();
    assert!(met(&server, &distrustful).is_err(), "the client trusts another CA");
}

#[test]
fn a_client_sends_the_first_name_that_it_is_given_and_no_address() {
    let authority = Authority::new();
    let unnamed = Outgoing::load(&authority.settings(""), None).unwrap();
    let hello = |outgoing: &Outgoing| {
        let (mut near, far) = pair();
        outgoing.connect().unwrap().advance(&far).unwrap();
        let mut hello = vec![0; 8192];
        let count = near.read(&mut hello).unwrap();
        hello.truncate(count);
        hello
    };
    let names =
        |outgoing: &Outgoing, name: &str| hello(outgoing).windows(name.len()).any(|part| part == name.as_bytes());
    let named = unnamed.clone().named("one.example").named("two.example");
    assert!(names(&named, "one.example") && !names(&named, "two.example"));
    assert!(!names(&unnamed, "example"));
    assert!(!names(&unnamed.clone().named("10.20.30.40"), "10.20.30.40"));
    assert!(!names(&unnamed.named("no host name"), "no host name"));
}

#[test]
fn what_is_not_tls_is_refused_and_the_error_stays() {
    let contexts = Contexts::load(&Authority::new().settings("")).unwrap();
    let mut record = vec![0x16, 3, 1, 0xff, 0xff];
    record.resize(1000, 0x41);
    let hello = [0x16, 3, 1, 0, 4, 1, 0xff, 0xff, 0xff];
    for bytes in [&b"PING\r\n"[..], b"*1\r\n$4\r\nPING\r\n", &record, &[0; 64], &[0xff; 64], &hello] {
        let (near, mut far) = pair();
        let server = contexts.accept().unwrap();
        far.write_all(bytes).unwrap();
        let last = server.read(&near, &mut [0; 64]).unwrap_err();
        if last.kind() == ErrorKind::WouldBlock {
            // The bytes may be the beginning of a valid record, but not at the end of the connection.
            drop(far);
            match server.read(&near, &mut [0; 64]) {
                Ok(count) => assert_eq!(count, 0, "bytes of {bytes:?}"),
                Err(error) => assert_eq!(error.kind(), ErrorKind::InvalidData, "{bytes:?}: {error}"),
            }
            continue;
        }
        assert_eq!(last.kind(), ErrorKind::InvalidData, "{bytes:?}: {last}");
        assert_eq!(server.read(&near, &mut [0; 64]).unwrap_err().kind(), ErrorKind::InvalidData);
        assert!(!server.is_established());
    }
}

#[test]
fn what_cant_be_read_or_obeyed_is_an_error_that_names_it() {
    let authority = Authority::new();
    authority.issue("other");
    let place = |name: &str| authority.file(name);
    std::fs::write(place("empty.crt"), "").unwrap();
    std::fs::write(
        place("secret.key"),
        "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n",
    )
    .unwrap();
    let why = |change: &dyn Fn(&mut Tls)| {
        let mut settings = authority.settings("");
        change(&mut settings);
        Contexts::load(&settings).map(|_| ()).unwrap_err().to_string()
    };
    let text = |path: &Path| Some(quorate_config::Text::from(path.to_str().unwrap()));
    assert_eq!(why(&|tls| tls.certificate = None), "No tls-cert-file configured!");
    assert_eq!(why(&|tls| tls.key = None), "No tls-key-file configured!");
    assert!(why(&|tls| tls.authorities = None).starts_with("Either tls-ca-cert-file or tls-ca-cert-dir must"));
    assert!(why(&|tls| tls.certificate = text(&place("none.crt"))).contains("No such file"));
    assert!(why(&|tls| tls.certificate = text(&place("empty.crt"))).contains("contains no certificate"));
    assert!(why(&|tls| tls.key = text(&place("node.crt"))).contains("contains no private key"));
    assert!(why(&|tls| tls.key = text(&place("other.key"))).contains("does not belong to the certificate"));
    assert!(why(&|tls| tls.key = text(&place("secret.key"))).contains("set its password"));
    assert!(why(&|tls| tls.protocols = Some("TLSv1.1 TLSv1.2".into())).contains("'TLSv1.1' is not supported"));
    assert!(why(&|tls| tls.ciphers = Some("RC4".into())).contains("tls-ciphers"));
    let no_authority = settings(&format!(
        "tls-auth-clients no\ntls-cert-file {}\ntls-key-file {}",
        place("node.crt").display(),
        place("node.key").display()
    ));
    assert_eq!(no_authority.client_authentication, ClientAuthentication::No);
    assert!(Contexts::load(&no_authority).is_ok(), "no certificate is checked");
}

#[test]
fn a_directory_of_authorities_may_hold_other_things_too() {
    let authority = Authority::new();
    let other = Authority::new();
    let directory = tempfile::tempdir().unwrap();
    std::fs::copy(authority.file("ca.crt"), directory.path().join("0a1b2c3d.0")).unwrap();
    std::fs::copy(other.file("ca.crt"), directory.path().join("other.pem")).unwrap();
    std::fs::write(directory.path().join("README"), "Not a certificate.").unwrap();
    let mut settings = authority.settings("");
    settings.authorities = None;
    settings.authorities_directory = Some(directory.path().to_str().unwrap().into());
    let contexts = Contexts::load(&settings).unwrap();
    assert!(met(&contexts, contexts.outgoing()).is_ok());
}

#[test]
fn an_http_client_gets_the_authorities_and_only_the_allowed_versions() {
    let authority = Authority::new();
    let file = authority.file("ca.crt");
    let web = Web::load(&settings(&format!("tls-ca-cert-file {}\ntls-protocols TLSv1.3", file.display()))).unwrap();
    assert!(web.authorities.contains(&CertificateDer::from_pem_slice(&std::fs::read(file).unwrap()).unwrap()));
    let suites = &web.provider.cipher_suites;
    assert!(!suites.is_empty() && suites.iter().all(|suite| suite.version().version == ProtocolVersion::TLSv1_3));
}
