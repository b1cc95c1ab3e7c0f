//! The login of one node at the data port of another.
//!
//! A peer acts for any user. With `cluster-secret`, each end proves the secret over a challenge of the other. Without it, the
//! connection logs in as `masteruser`, like a replica. `admin/gateway.rs` has the other end.

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::hmac::{HMAC_SHA256, Key, sign};
use quorate_acl::Users;
use quorate_config::{Config, Profile, Secret};
use quorate_gateway::{Address, PROXY_VERSION, ProxyLogin};
use quorate_resp::{Reply, encode_request};
use quorate_stdx::auth_request;

use crate::data::proxy;

/// The version of the messages on a link.
pub const VERSION: &[u8] = b"1";

/// The user as which a node logs in with its `cluster-secret`. No other user has a space in its name.
pub const NODE_USER: &[u8] = b"cluster node";

/// The arguments of AUTH with which this node logs in at the others, to replicate, to vote and to move slots.
pub struct Credentials {
    pub user: Option<Vec<u8>>,
    pub password: Vec<u8>,
}

impl Credentials {
    /// Without `masterauth`, they follow from `cluster-secret`, so the clients' password may change at any time.
    pub fn of(config: &Config) -> Option<Credentials> {
        if let Some(password) = &config.replication.password {
            let user = config.replication.user.as_ref().map(|user| user.as_bytes().to_vec());
            return Some(Credentials { user, password: password.reveal().to_vec() });
        }
        // Nodes of earlier releases don't know this user, but may need no login.
        let is_needed = config.security.password.is_some() || config.general.profile != Profile::None;
        if !is_needed || !config.cluster.enabled {
            return None;
        }
        let password = Secrets::of(config).passwords().next()?;
        Some(Credentials { user: Some(NODE_USER.to_vec()), password })
    }

    pub fn request(&self) -> Vec<&[u8]> {
        auth_request(self.user.as_deref(), self.password.as_slice())
    }
}

/// Whether a node with these users would refuse this node's `masterauth`.
pub fn is_outdated(config: &Config, users: &Users) -> bool {
    let Some(password) = &config.replication.password else { return false };
    users.get(user_name(config)).is_some_and(|user| !user.lets_in(password.reveal()))
}

/// `masteruser`, or the default user.
fn user_name(config: &Config) -> &[u8] {
    config.replication.user.as_ref().map_or(quorate_acl::DEFAULT, |user| user.as_bytes())
}

/// The kind of traffic on a connection after the login.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// The frames of a link.
    Link,
    /// Requests and replies in RESP.
    Commands,
    /// The frames of a proxy's link.
    Proxy,
}

/// The end that gives a proof. Each end has its own, so that none can be sent back.
#[derive(Debug, Clone, Copy)]
pub enum Prover {
    Gateway,
    Owner,
}

fn secret_words(config: &Config) -> impl Iterator<Item = &[u8]> {
    let secret = config.cluster.secret.as_ref().map_or(&b""[..], Secret::reveal);
    secret.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty())
}

/// Whether a login has the password of proxies. It follows from `cluster-secret`, so no change of users ends it.
pub fn has_proxy_password(config: &Config, login: &ProxyLogin) -> bool {
    secret_words(config)
        .map(quorate_tls::proxy_password)
        .any(|valid| login.passwords.iter().any(|password| verify_slices_are_equal(valid.as_bytes(), password).is_ok()))
}

/// The words of `cluster-secret`. The first gives proofs, and all are accepted.
pub struct Secrets(Vec<Key>);

impl Secrets {
    pub fn of(config: &Config) -> Secrets {
        Secrets(secret_words(config).map(|word| Key::new(HMAC_SHA256, word)).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The passwords of [`NODE_USER`]. They don't show the secret, which also guards the bus.
    fn passwords(&self) -> impl Iterator<Item = Vec<u8>> {
        self.0.iter().map(|key| {
            let signature = sign(key, b"quorate node");
            let hex: String = signature.as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
            hex.into_bytes()
        })
    }

    pub fn accept_password(&self, password: &[u8]) -> bool {
        self.passwords().any(|valid| verify_slices_are_equal(&valid, password).is_ok())
    }

    fn proofs(&self, prover: Prover, challenges: [&[u8]; 2]) -> impl Iterator<Item = Vec<u8>> {
        let [of_owner, of_gateway] = challenges;
        let text = [b"quorate link ", &[prover as u8][..], of_owner, of_gateway].concat();
        self.0.iter().map(move |key| sign(key, &text).as_ref().to_vec())
    }

    /// `challenges` are the owner's and the gateway's. The proof is empty without a secret.
    pub fn prove(&self, prover: Prover, challenges: [&[u8]; 2]) -> Vec<u8> {
        self.proofs(prover, challenges).next().unwrap_or_default()
    }

    pub fn accept(&self, prover: Prover, challenges: [&[u8]; 2], proof: &[u8]) -> bool {
        self.proofs(prover, challenges).any(|valid| verify_slices_are_equal(&valid, proof).is_ok())
    }
}

/// Checks at the start that the nodes of a deployment like this one can log in at each other.
///
/// # Errors
/// The text names the remedy.
pub fn check(config: &Config, users: &Users) -> Result<(), &'static str> {
    let is_open = users.default_user().needs_no_login() && users.default_user().is_unrestricted();
    let has_login = !Secrets::of(config).is_empty() || config.replication.password.is_some();
    if config.plain.is_on() && !is_open && !has_login {
        return Err(
            "plain-port needs a login for the links between the nodes, because the user 'default' has a password or \
                      limits. Set masterauth (and masteruser) on all nodes, or cluster-secret in a cluster",
        );
    }
    Ok(())
}

/// The next step of a [`Login`].
#[derive(Debug, PartialEq, Eq)]
pub enum Next {
    Send(Vec<u8>),
    /// Another reply must come first.
    Wait,
    Done,
}

/// The connecting end of a login.
pub struct Login {
    purpose: Purpose,
    secrets: Secrets,
    first_requests: Vec<u8>,
    awaits_auth: bool,
    own_challenge: [u8; 16],
    peer_challenge: Option<Vec<u8>>,
    /// The `run_id` of the other end, when the login is done.
    pub run_id: Vec<u8>,
}

impl Login {
    pub fn new(config: &Config, purpose: Purpose) -> Login {
        let secrets = Secrets::of(config);
        let mut first_requests = Vec::new();
        let password = if secrets.is_empty() { config.replication.password.as_ref() } else { None };
        if let Some(password) = password {
            encode_request(&mut first_requests, &auth_request(Some(user_name(config)), password.reveal()));
        }
        encode_request(&mut first_requests, &[&b"GATEWAY"[..], b"HELLO", VERSION]);
        let awaits_auth = password.is_some();
        let own_challenge = rand::random();
        Login { purpose, secrets, first_requests, awaits_auth, own_challenge, peer_challenge: None, run_id: Vec::new() }
    }

    /// The login of a proxy. `far_node` is set for a detour.
    pub fn of_proxy(login: &quorate_client::Login, far_node: Option<&Address>) -> Login {
        let ProxyLogin { user, passwords } = proxy::present_login(login);
        let node = far_node.map(Address::unbracketed).unwrap_or_default();
        let mut words: Vec<&[u8]> = vec![b"GATEWAY", b"PROXY", PROXY_VERSION, node.as_bytes(), &user];
        words.extend(passwords.iter().map(Vec::as_slice));
        let mut first_requests = Vec::new();
        encode_request(&mut first_requests, &words);
        Login {
            purpose: Purpose::Proxy,
            secrets: Secrets(Vec::new()),
            first_requests,
            awaits_auth: false,
            own_challenge: [0; 16],
            peer_challenge: None,
            run_id: Vec::new(),
        }
    }

    /// The bytes to send when the connection is established.
    pub fn first_requests(&self) -> &[u8] {
        &self.first_requests
    }

    /// # Errors
    /// The login has failed for this reason.
    pub fn on_reply(&mut self, reply: &Reply) -> Result<Next, String> {
        match (reply, &self.peer_challenge) {
            // The text would repeat the password.
            (Reply::Error(text), _) if self.purpose == Purpose::Proxy && text.starts_with(b"ERR unknown") => {
                Err("that server knows no proxies. Upgrade the hosts to this proxy's version of Quorate".to_owned())
            }
            (Reply::Simple(_), _) if self.purpose == Purpose::Proxy => Ok(Next::Done),
            (Reply::Error(text), _) => Err(String::from_utf8_lossy(text).into_owned()),
            _ if self.awaits_auth => {
                self.awaits_auth = false;
                Ok(Next::Wait)
            }
            (Reply::Bulk(challenge), None) => {
                let proof = self.secrets.prove(Prover::Gateway, [challenge, &self.own_challenge]);
                let purpose: &[u8] = if self.purpose == Purpose::Link { b"LINK" } else { b"COMMANDS" };
                let mut request = Vec::new();
                encode_request(&mut request, &[b"GATEWAY", &b"OPEN"[..], purpose, &self.own_challenge, &proof]);
                self.peer_challenge = Some(challenge.clone());
                Ok(Next::Send(request))
            }
            (Reply::Array(items), Some(challenge)) if let [Reply::Bulk(run_id), Reply::Bulk(proof)] = &items[..] => {
                let is_proved = self.secrets.accept(Prover::Owner, [challenge, &self.own_challenge], proof);
                if !self.secrets.is_empty() && !is_proved {
                    return Err("that node has not proved our cluster-secret".to_owned());
                }
                self.run_id.clone_from(run_id);
                Ok(Next::Done)
            }
            _ => Err("unexpected reply to GATEWAY".to_owned()),
        }
    }
}
