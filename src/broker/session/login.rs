//! Who the connection is and which vhost it works in.

use std::sync::Arc;

use crate::model::exception::{Exception, ReplyCode};
use crate::model::names::{UserName, VhostName};
use crate::model::request::{Event, Mechanism};
use crate::model::statistics::ConnectionRecord;
use crate::model::statistics::Protocol;
use crate::model::vhost::VhostLimits;

use super::super::Broker;
use super::super::auth::{PasswordHash, Permission, User};
use super::super::authority::Authority;
use super::super::authority::Identity;
use super::super::described;
use super::super::login_attempts::Outcome;
use super::{Login, Session};

impl Session {
    /// Checks the credentials. Why they are refused is for the log alone.
    pub(super) fn log_in(&mut self, mechanism: &Mechanism, events: &mut Vec<Event>) {
        if let Mechanism::Password { user, password, .. } = mechanism
            && self.broker.asks_others()
        {
            return self.ask_who(mechanism.clone(), user, password);
        }
        let (name, password) = match mechanism {
            Mechanism::Password { user, password, .. } => (Some(user), Some(password)),
            // The certificate has been checked, in place of a password.
            Mechanism::External { user } => (user.as_ref().ok(), None),
            Mechanism::Known { user } => (Some(user), None),
            Mechanism::Anonymous => (self.broker.settings.anonymous_user.as_ref(), None),
        };
        let user = name.and_then(|name| self.topology.user(name)).cloned();
        let former = self.incarnations.and_then(|former| former.user);
        let outcome = match (&user, password) {
            _ if matches!(mechanism, Mechanism::Known { .. }) && !self.broker.takes_own_users() => {
                Err("another node has taken its password, and auth.backends of this one does not have internal alone")
            }
            // Who that is, each node that leads says by itself.
            (Some(user), _)
                if matches!(mechanism, Mechanism::Anonymous) && former.is_some_and(|it| it != user.incarnation) =>
            {
                Err("defaults.user is another user than the one that the client has been")
            }
            // A leader of an earlier release may have stored it without any.
            (Some(user), _) if user.incarnation != 0 && former.is_some_and(|former| former != user.incarnation) => {
                Err("the user was deleted, and another one has its name")
            }
            (Some(user), Some(password)) => user.check_login(password, self.peer),
            (Some(user), None) => user.check_origin(self.peer),
            (None, _) => Err("no such user"),
        };
        let outcome = outcome.and_then(|()| name.map_or(Ok(()), |name| self.broker.check_origin(name, self.peer)));
        let name = name.map_or("", UserName::as_str).to_owned();
        match outcome {
            Ok(()) => {
                self.count_login(&name, Outcome::Succeeded);
                self.user = user;
                self.tell_login(events);
            }
            Err(reason) => {
                self.count_login(&name, Outcome::Failed);
                tracing::warn!(user = name, peer = %self.peer, ?mechanism, reason, "login refused");
                self.refuse_login(events);
            }
        }
    }

    /// Says that the login is taken. The node of a client hears as well whether it needs no password again.
    pub(super) fn tell_login(&mut self, events: &mut Vec<Event>) {
        // Where another backend has had a part the user is a copy, and that backend is to be asked again.
        let is_own = |user: &&Arc<User>| self.topology.user(&user.name).is_some_and(|own| Arc::ptr_eq(own, user));
        // A stand-in may go by a password that has been changed since: whoever leads next looks at it again.
        let vouches = self.connection.is_relayed() && !self.broker.is_stand_in();
        let known = self.user.as_ref().filter(|user| vouches && is_own(user)).map(|user| user.incarnation);
        if let Some(incarnations) = &mut self.incarnations {
            incarnations.user = known.or(incarnations.user);
            events.push(Event::Incarnations(*incarnations));
        }
        events.push(Event::LoggedIn);
        events.extend(known.map(|_| Event::KnownByName));
    }

    /// The checks of `connection.open`, in RabbitMQ's order. None when the answer comes later.
    pub(super) fn open_vhost(&mut self, name: VhostName) -> Option<Event> {
        match self.try_open_vhost(name) {
            Ok(()) if self.resumes => {
                self.close_if_late(self.broker.entered(self.connection));
                Some(Event::VhostOpened)
            }
            Ok(()) => self.broker.once_resumed(&self.outbox, Event::VhostOpened),
            Err(exception) => Some(Event::Exception { channel: None, exception }),
        }
    }

    /// The user as it is by now. A client may take its time between its login and a vhost, and is closed for no user's deletion until then.
    fn renew_user(&mut self, vhost: &VhostName) -> Result<Arc<User>, Exception> {
        let user = self.user.as_mut().ok_or_else(|| Exception::not_allowed("not logged in"))?;
        if matches!(self.authority, Authority::Internal) {
            let same = self.topology.user(&user.name).filter(|known| known.takes_login_of(user));
            let same = same.ok_or_else(|| vhost_refusal(&user.name, vhost))?;
            *user = if self.broker.asks_others() && same.tags != user.tags {
                // The backend that has said who it is may have added some.
                Arc::new(User { tags: user.tags.clone(), ..User::clone(same) })
            } else {
                Arc::clone(same)
            };
        }
        Ok(Arc::clone(user))
    }

    fn try_open_vhost(&mut self, name: VhostName) -> Result<(), Exception> {
        let user = self.renew_user(&name)?;
        let vhost = self
            .topology
            .vhost(&name)
            .cloned()
            .ok_or_else(|| Exception::not_allowed(format!("vhost {name} not found")));
        // Asked again once a service has answered, it is counted already.
        if self.counted.is_none() {
            // A relayed client goes on with the next one that leads.
            if self.broker.is_stopping() && !self.connection.is_relayed() {
                return Err(Exception::new(ReplyCode::ConnectionForced, "broker is stopping"));
            }
            let limits = vhost.as_ref().ok().map(|vhost| vhost.limits);
            self.broker.count_connection(self.connection.node(), &user, &name, limits, self.is_returning)?;
            self.counted = Some(name.clone());
        }
        let vhost = vhost?;
        if !self.may_enter(&name) {
            return Err(vhost_refusal(&user.name, &name));
        }
        let own = match self.authority {
            Authority::Internal => user.permissions.get(&name).cloned(),
            Authority::Token(_) | Authority::Remote(_) | Authority::Ended => None,
        };
        let permission = own.unwrap_or_default();
        self.record.closed_in_vhost.get_or_init(|| Arc::clone(&vhost.closed));
        self.vhost = Some(vhost);
        let mut facts = self.record.facts.lock();
        facts.user = Some(user.name.clone());
        facts.vhost = Some(name.clone());
        if !self.was_announced {
            self.broker.announce_with(|| described::connection_created(&facts, &self.broker.news.node));
        }
        drop(facts);
        self.login = Some(Login { user, vhost: name, permission, is_internal: false });
        Ok(())
    }

    /// Enters a vhost without a check of credentials and without being counted.
    pub(super) fn enter(&mut self, identity: Option<Identity>, name: &VhostName) -> Result<(), Exception> {
        let vhost = self.topology.vhost(name).cloned();
        let vhost = vhost.ok_or_else(|| Exception::not_allowed(format!("vhost {name} not found")))?;
        let is_internal = identity.is_none();
        let user = identity.map(|identity| {
            self.authority = identity.authority;
            self.expires = identity.expires;
            identity.user
        });
        let everything = || Permission::parse(".*", ".*", ".*").unwrap_or_default();
        let permission = match &user {
            Some(user) => user.permissions.get(name).cloned().unwrap_or_default(),
            None => everything(),
        };
        let user = user.unwrap_or_else(|| {
            let tags = vec!["administrator".to_owned(), "impersonator".to_owned()];
            Arc::new(User::new(UserName::new("none"), PasswordHash::none(), tags))
        });
        self.record.facts.lock().user = Some(user.name.clone());
        self.vhost = Some(vhost);
        self.user = Some(Arc::clone(&user));
        self.login = Some(Login { user, vhost: name.clone(), permission, is_internal });
        Ok(())
    }

    /// A password says who somebody is when the connection begins, and no more: with a new one nothing changes but what
    /// the user may do by now, so any will do. A token must be another one of the same user. Clients of the stream protocol
    /// log in again, and are told whether the password is right.
    pub(super) fn update_secret(&mut self, secret: &[u8], events: &mut Vec<Event>) {
        let Some(login) = &self.login else { return events.push(secret_refused()) };
        let user = Arc::clone(&login.user);
        let logs_in = self.record.facts.lock().protocol == Protocol::Stream;
        match &self.authority {
            Authority::Internal | Authority::Remote(_) if logs_in => self.ask_whose(&user.name, secret),
            Authority::Internal if self.expires.is_none() => {
                let own = self.topology.user(&user.name);
                let may_stay = own.is_some_and(|user| user.permissions.contains_key(&login.vhost));
                let refused = || Event::Exception { channel: None, exception: vhost_refusal(&user.name, &login.vhost) };
                events.push(if may_stay { Event::SecretUpdated } else { refused() });
            }
            Authority::Remote(service) => {
                service.forget();
                if self.expires.is_some() {
                    // With `oauth2+http` it is a token that says who it is, and it ends.
                    return self.ask_whose(&user.name, secret);
                }
                self.ask_whether_to_stay(Identity { user, authority: self.authority.clone(), expires: self.expires });
            }
            // With `oauth2+internal` it is a token that says who it is, and it ends.
            Authority::Internal | Authority::Token(_) => self.ask_whose(&user.name, secret),
            Authority::Ended => events.push(secret_refused()),
        }
    }
}

/// The user may not work in the vhost, or not any more.
pub(super) fn vhost_refusal(user: &UserName, vhost: &VhostName) -> Exception {
    Exception::not_allowed(format!("access to vhost '{vhost}' refused for user '{user}'"))
}

pub(super) fn secret_refused() -> Event {
    let exception = Exception::not_allowed("New secret was refused by one of the backends");
    Event::Exception { channel: None, exception }
}

impl Broker {
    /// Counts a connection, unless a limit of the node, the vhost or the user is reached and it is not one that was let in before. Of a
    /// vhost that does not exist there are no limits; whoever wants it is refused for that.
    fn count_connection(
        &self,
        node: u16,
        user: &User,
        vhost: &VhostName,
        limits: Option<VhostLimits>,
        was_let_in: bool,
    ) -> Result<(), Exception> {
        let of_node = Some(self.limits().connections).filter(|max| *max != 0 && !was_let_in);
        let in_vhost = limits.and_then(|limits| limits.max_connections).filter(|_| !was_let_in);
        let of_user = limit_of(user.limits.max_connections, self.limits().connections_per_user).filter(|_| !was_let_in);
        let mut counts = self.per_node.entry(node).or_default();
        if let Some(max) = of_node.filter(|max| counts.connections >= *max) {
            let text = format!("connection refused: node connection limit ({max}) is reached");
            return Err(Exception::not_allowed(text));
        }
        self.count_in_vhost(user, vhost, in_vhost)?;
        self.count_of_user(user, of_user).inspect_err(|_| self.uncount_in_vhost(vhost))?;
        counts.connections += 1;
        Ok(())
    }

    fn count_in_vhost(&self, user: &User, vhost: &VhostName, max: Option<u64>) -> Result<(), Exception> {
        let mut count = self.per_vhost.entry(vhost.clone()).or_default();
        if let Some(max) = max.filter(|max| *count as u64 >= *max) {
            let text = format!(
                "access to vhost '{vhost}' refused for user '{}': connection limit ({max}) is reached",
                user.name
            );
            return Err(Exception::not_allowed(text));
        }
        *count += 1;
        Ok(())
    }

    fn uncount_in_vhost(&self, vhost: &VhostName) {
        if let Some(mut count) = self.per_vhost.get_mut(vhost) {
            *count = count.saturating_sub(1);
        }
        self.per_vhost.remove_if(vhost, |_, count| *count == 0);
    }

    fn count_of_user(&self, user: &User, max: Option<usize>) -> Result<(), Exception> {
        let mut counts = self.per_user.entry(user.name.clone()).or_default();
        if max.is_some_and(|max| counts.connections >= max) {
            let (name, max) = (&user.name, max.unwrap_or_default());
            let text = format!("connection refused for user '{name}': user connection limit ({max}) is reached");
            return Err(Exception::not_allowed(text));
        }
        counts.connections += 1;
        Ok(())
    }

    pub(super) fn uncount_connection(&self, node: u16, user: Option<&UserName>, vhost: &VhostName) {
        self.per_node.entry(node).or_default().connections -= 1;
        self.uncount_in_vhost(vhost);
        self.change_counts(user, |counts| counts.connections = counts.connections.saturating_sub(1));
    }

    /// Counts a channel, unless a limit of the node or the user is reached and it is not one that was let in before.
    pub(super) fn count_channel(
        &self,
        record: &ConnectionRecord,
        node: u16,
        user: Option<&User>,
        was_let_in: bool,
    ) -> Result<(), Exception> {
        let limits = self.limits();
        let mut counts = self.per_node.entry(node).or_default();
        if limits.channels != 0 && counts.channels >= limits.channels && !was_let_in {
            drop(counts);
            let node = record.facts.lock().node.clone();
            let node = node.as_deref().unwrap_or(&self.settings.node_name);
            return Err(Exception::not_allowed(format!(
                "number of channels opened on node '{node}' has reached the maximum allowed limit of {}",
                limits.channels
            )));
        }
        let max = limit_of(user.and_then(|user| user.limits.max_channels), limits.channels_per_user);
        let mut reached = None;
        self.change_counts(user.map(|user| &user.name), |counts| {
            reached = max.filter(|max| counts.channels >= *max && !was_let_in);
            counts.channels += usize::from(reached.is_none());
        });
        if let Some(max) = reached {
            let user = user.map_or("", |user| user.name.as_str());
            return Err(Exception::not_allowed(format!(
                "number of channels opened for user '{user}' has reached the maximum allowed user limit of {max}"
            )));
        }
        counts.channels += 1;
        Ok(())
    }

    pub(super) fn uncount_channels(&self, node: u16, user: Option<&UserName>, count: usize) {
        self.per_node.entry(node).or_default().channels -= count;
        self.change_counts(user, |counts| counts.channels = counts.channels.saturating_sub(count));
    }

    fn change_counts(&self, user: Option<&UserName>, change: impl FnOnce(&mut super::super::ClientCounts)) {
        let Some(user) = user else { return };
        let mut counts = self.per_user.entry(user.clone()).or_default();
        change(&mut counts);
        let idle = counts.connections == 0 && counts.channels == 0;
        drop(counts);
        if idle {
            self.per_user.remove_if(user, |_, counts| counts.connections == 0 && counts.channels == 0);
        }
    }
}

/// The limit of a user, or else that of all users; 0 means none there, and negative numbers mean none here.
fn limit_of(own: Option<i64>, of_all: usize) -> Option<usize> {
    match own {
        Some(own) => usize::try_from(own).ok(),
        None => (of_all != 0).then_some(of_all),
    }
}
