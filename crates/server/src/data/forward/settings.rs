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
                        config.clients.query_buffer_max =
                            config.clients.query_buffer_max.min(proxy.buffer_limit as u64);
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
}
