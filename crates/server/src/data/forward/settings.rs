//! Lets a proxy follow the directives of its hosts that concern clients. Their declarations say which these are.

use quorate_config::{Change, Conditions, directives};
use quorate_gateway::Directive;

use crate::data::network::thread::OnBusyScript;
use crate::data::network::worker::Worker;
use crate::os::log;

impl Worker {
    /// Puts the directives of a proxy's hosts in force, as far as its own options allow.
    #[cold]
    pub(super) fn follow_directives(&mut self, directives: &[Directive]) {
        self.thread.exclusively(OnBusyScript::Wait, |parts, _| {
            let data = parts.data;
            let proxy = data.proxy.get().expect("only a proxy follows its hosts");
            for Directive { name, value } in directives {
                // A later release may have further ones.
                if !directives::find(name.as_bytes()).is_some_and(|spec| spec.applies_at_proxies()) {
                    continue;
                }
                let before = data.config.load_full();
                match Change::of(&before, &[(name.as_bytes(), value)], Conditions { loading: false, local: true }) {
                    Ok(mut change) => {
                        let config = std::sync::Arc::make_mut(&mut change.config);
                        config.plain.wait_limit = proxy.own_wait_limit.unwrap_or(config.plain.wait_limit);
                        proxy.report.lock().wait_limit_millis = config.plain.wait_limit.as_millis() as u64;
                        data.configure(&change);
                    }
                    Err(error) => {
                        log::warning(&format!("Can't follow the hosts' directive {name}: {error}. Upgrade the proxy"))
                    }
                }
            }
        });
    }

    /// Puts a new limit for the buffers of a proxy's clients in force, in bytes.
    #[cold]
    pub(super) fn follow_buffer_limit(&mut self, limit: usize) {
        self.thread.net.links.gateway.limit_buffers(limit);
        self.thread.exclusively(OnBusyScript::Wait, |parts, _| {
            let value = limit.to_string();
            let pairs = [(&b"maxmemory-clients"[..], value.as_bytes())];
            let change = Change::of(&parts.data.config.load_full(), &pairs, Conditions { loading: false, local: true });
            parts.data.configure(&change.expect("any size is valid"));
        });
    }
}
