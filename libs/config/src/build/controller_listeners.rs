//! Resolves the use and the address of each controller listener.

use super::{Builder, ProtocolMap, split_list};
use crate::{Address, Config, Listener, ListenerName, SecurityProtocol};

impl Builder<'_> {
    /// Returns the address of this node's controller listener for other nodes: its own entry in
    /// `controller.quorum.voters`, or else the address of that listener.
    pub(super) fn controller_address(
        &self,
        config: &Config,
        advertised: &[Listener],
    ) -> Option<Address> {
        let bound = config.controller_listeners.first()?;
        let mut voters = config.replication.voters.iter();
        if let Some(own) = voters.find(|voter| voter.id.0 == config.node_id) {
            return Some(Address {
                host: own.host.clone(),
                port: own.port,
            });
        }
        Some(self.address_of(bound, config, advertised))
    }

    /// Returns the advertised or else the bound address of a controller listener. A wildcard host
    /// is replaced by the host that clients use, or by this node's host in the list of voters.
    fn address_of(&self, bound: &Listener, config: &Config, advertised: &[Listener]) -> Address {
        let own = advertised
            .iter()
            .find(|one| one.name == bound.name)
            .unwrap_or(bound);
        let mut candidates = [own].into_iter().chain(&config.advertised_listeners);
        let named = candidates.find(|one| !one.host.is_empty() && !one.is_wildcard());
        let of_quorum = config.replication.controller_address.as_ref();
        let fallback = of_quorum.map_or(&self.build_options.hostname, |address| &address.host);
        Address {
            host: named.map_or(fallback, |one| &one.host).clone(),
            port: own.port,
        }
    }

    /// Returns the listener for connecting to controllers: this node's own controller listener, or
    /// else the first of `controller.listener.names`.
    pub(super) fn to_controllers(
        &self,
        config: &Config,
        protocols: &ProtocolMap,
    ) -> Option<(ListenerName, SecurityProtocol)> {
        if let Some(own) = config.controller_listeners.first() {
            return Some((own.name.clone(), own.protocol));
        }
        let names = split_list(&self.text("controller.listener.names")?);
        let (name, protocol) = protocols.get_key_value(&ListenerName::new(names.first()?))?;
        Some((name.clone(), *protocol))
    }

    /// Chooses the further controller listeners to open. Earlier releases opened none of them, so
    /// one without authentication stays closed: an upgrade must not let anybody in.
    pub(super) fn admin_listeners(&mut self, config: &mut Config, advertised: &[Listener]) {
        if !config.replication.is_controller || !config.is_clustered() {
            return;
        }
        for listener in config.controller_listeners.iter().skip(1) {
            if listener.is_loopback()
                || listener.authenticates(config)
                || self.build_options.insecure
            {
                let address = self.address_of(listener, config, advertised);
                config
                    .replication
                    .admin_addresses
                    .insert(listener.name.clone(), address);
            } else {
                let why = "a further controller listener stays closed, because it has no \
                     authentication; secure it, or pass --insecure";
                self.warn("controller.listener.names", why);
            }
        }
    }
}

/// Whether the configured quorum expects this node at `port`.
pub(super) fn is_quorum_port(config: &Config, port: u16) -> bool {
    let mut voters = config.replication.voters.iter();
    let mut bootstrap = config.replication.bootstrap.iter();
    voters.any(|voter| voter.id.0 == config.node_id && voter.port == port)
        || bootstrap.any(|address| address.port == port)
}
