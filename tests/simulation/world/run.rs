//! One event after the other, and the turns of threads.

use bytes::Bytes;
use rand::RngExt as _;
use verge_broker_core::hub::HubOutput;
use verge_broker_core::mail::{HubMail, Mail};
use verge_broker_core::shard::api::{Admission, ConnId, ConnectionInfo, Output, Ticket};
use verge_mesh_proto::handover::{Body, HandoverFrame};
use verge_mesh_proto::wire::may_be_left_out;
use verge_model::{NodeKey, Now};
use verge_storage::{LogKey, Promise, Store as _};

use super::node::{HubIn, ShardIn, Thread, addr};
use super::{Event, MS, World};
use crate::power::Power;

/// Rows of a forward log read at once.
const FORWARD_ROWS: usize = 64;

/// So many waiting batches are committed as one group. In small groups a city's server would fall minutes behind.
const WHOLE_GROUP_FROM: usize = 1_024;

/// How long the driver takes to find a peer silent.
const SILENCE: std::time::Duration = std::time::Duration::from_millis(240);

impl World {
    pub(super) fn happen(&mut self, event: Event) {
        match event {
            Event::Wake { node, life, thread } => {
                let current = self.nodes[node].life == life;
                let paused = self.paused(node);
                let Some(process) = self.nodes[node].process.as_mut().filter(|_| current) else {
                    return;
                };
                if process.wake_at.get(&thread) != Some(&self.now) {
                    return;
                }
                if let Some(left) = paused {
                    process.wake_at.insert(thread, self.now + left);
                    return self.at(left, Event::Wake { node, life, thread });
                }
                process.wake_at.remove(&thread);
                match thread {
                    Thread::Shard(shard) => self.turn_shard(node, shard),
                    Thread::Hub => self.turn_hub(node),
                }
            }
            Event::Write { node, life } => {
                if let Some(left) = self.paused(node) {
                    self.at(left, Event::Write { node, life });
                } else if self.nodes[node].life == life {
                    self.write(node);
                }
            }
            Event::Read { node, life, shard, page } => {
                if self.nodes[node].life == life {
                    self.tell_shard(node, shard, ShardIn::Mail(Mail::QueueRead(page)));
                }
            }
            Event::Dial { from, to, kind } => self.dial(from, to, kind),
            Event::Hello { from, to, kind, link, frame } => {
                if self.network.link(from, to, kind) == Some(link) {
                    let peer = self.nodes[from].id.clone();
                    self.tell_hub(to, HubIn::Hello(peer, kind, frame));
                }
            }
            Event::Frame { from, to, lane, link, frame } => {
                if self.network.link(from, to, lane.link()) == Some(link) {
                    let peer = self.nodes[from].id.key();
                    self.tell_hub(to, HubIn::Frame(peer, lane, frame));
                }
            }
            Event::Datagram { from, to, bytes } => {
                let peer = self.nodes[from].id.key();
                if self.network.link(from, to, verge_mesh_proto::LinkKind::Fast).is_some() {
                    self.tell_hub(to, HubIn::Datagram(peer, bytes));
                }
            }
            Event::Check { from, to } => {
                let link = self.network.link(from, to, verge_mesh_proto::LinkKind::Fast);
                if link.is_some() && self.is_silent_to(from, to) {
                    self.tell_hub(from, HubIn::Unanswered(self.nodes[to].id.key(), Some(SILENCE)));
                    if self.network.watched.insert((from, to)) {
                        self.at(SILENCE.as_micros() as u64, Event::Watch { from, to });
                    }
                }
            }
            Event::Watch { from, to } => {
                let link = self.network.link(from, to, verge_mesh_proto::LinkKind::Fast);
                if link.is_some() && self.is_silent_to(from, to) {
                    return self.at(SILENCE.as_micros() as u64, Event::Watch { from, to });
                }
                self.network.watched.remove(&(from, to));
                if link.is_some() {
                    self.tell_hub(from, HubIn::Unanswered(self.nodes[to].id.key(), None));
                }
            }
            Event::Accept { conn } => {
                let client = self.wires.get(&conn).map(|wire| &self.clients[wire.client]);
                let admission = client.and_then(|client| client.mountpoint()).map(mounted);
                self.accept(conn, |conn| ShardIn::Open(conn, admission));
            }
            Event::Up { conn, bytes } => self.accept(conn, |conn| ShardIn::Bytes(conn, bytes)),
            Event::UpClosed { conn } => self.accept(conn, ShardIn::Closed),
            Event::Down { conn, bytes } => self.down(conn, &bytes),
            Event::DownClosed { conn } => self.down_closed(conn),
            Event::Try { client } => self.try_connect(client),
            Event::Boot { node } => self.boot(node),
            Event::Act(act) => self.act(act),
        }
    }

    /// Something of a client reaches the node it is for, if that is still the same process.
    fn accept(&mut self, conn: u64, what: impl FnOnce(ConnId) -> ShardIn) {
        let Some(wire) = self.wires.get(&conn) else { return };
        let (node, shard) = (wire.node, wire.shard);
        if wire.node_open && self.nodes[node].life == wire.life {
            self.tell_shard(node, shard, what(ConnId(conn)));
        }
    }

    fn down(&mut self, conn: u64, bytes: &[u8]) {
        let Some(wire) = self.wires.get(&conn) else { return };
        let client = wire.client;
        if !wire.client_open || self.clients[client].conn != Some(conn) {
            return;
        }
        let mut out = bytes::BytesMut::new();
        let (lost, was_up) = (self.lost_sessions(client), self.clients[client].up);
        self.clients[client].take(bytes, self.now, &mut self.oracle, &mut out);
        if !was_up && self.clients[client].up {
            self.note_accepted(client);
        }
        if self.lost_sessions(client) > lost {
            self.judge_lost_session(client);
        }
        self.send_up(client, out.freeze());
        if let Some(reference) = self.clients[client].sent_on.take() {
            self.goes_on(client, &reference);
        }
    }

    fn down_closed(&mut self, conn: u64) {
        let Some(wire) = self.wires.remove(&conn) else { return };
        let client = wire.client;
        if wire.client_open && self.clients[client].conn == Some(conn) {
            self.clients[client].closed();
            let delay = self.chance(50 * MS..500 * MS);
            self.at(delay, Event::Try { client });
        }
    }

    fn turn_shard(&mut self, node: usize, shard: usize) {
        let now = self.clock(node);
        let life = self.nodes[node].life;
        let id = self.nodes[node].id.clone();
        let promise = self.nodes[node].power.promise();
        let Some(process) = &mut self.nodes[node].process else { return };
        let core = &mut process.shards[shard];
        if core.poll_timeout().is_some_and(|due| due <= now.mono) {
            core.handle_timeout(now);
        }
        let inputs = std::mem::take(&mut process.shard_in[shard]);
        let is_closed = |input: &ShardIn| {
            let ShardIn::Closed(conn) = input else { return None };
            Some(*conn)
        };
        let ended: Vec<ConnId> = inputs.iter().filter_map(is_closed).collect();
        for input in inputs {
            let core = &mut process.shards[shard];
            match input {
                ShardIn::Open(conn, admission) => {
                    core.handle_open(conn, info(promise), now);
                    admission
                        .into_iter()
                        .for_each(|admission| core.handle_admission(conn, *admission));
                }
                ShardIn::Bytes(conn, bytes) => {
                    // As the driver does, which sees the end of a socket behind its unread bytes.
                    if ended.contains(&conn) {
                        core.handle_input_ended(conn, now);
                    }
                    process.unread.entry(conn).or_default().extend_from_slice(&bytes);
                    process.feed(shard, conn, now);
                }
                ShardIn::Closed(conn) => {
                    process.unread.remove(&conn);
                    core.handle_closed(conn, now);
                }
                ShardIn::Heard(client) => core.handle_heard(&client, now),
                ShardIn::Mail(mail) => core.handle_mail(mail, now),
                ShardIn::Committed(ticket) => {
                    process.honesty.committed(shard, ticket);
                    core.handle_commit(ticket, Ok(()), now);
                }
            }
        }
        let mut closed = Vec::new();
        let mut written = Vec::new();
        let mut notes = Vec::new();
        let mut untrue = Vec::new();
        let mut pages = Vec::new();
        let mut again = true;
        while std::mem::take(&mut again) {
            let core = &mut process.shards[shard];
            core.look_for_others(now.mono);
            core.handle_more(now);
            again |= core.has_more();
            core.end_turn(now);
            let mut fed = Vec::new();
            while let Some(output) = process.shards[shard].poll_output() {
                match output {
                    Output::Commit { ticket, batch, promise } => {
                        process.honesty.turn_ended(shard, Some((ticket, &batch)));
                        process.writer.push_back((Thread::Shard(shard), ticket, batch, promise));
                    }
                    Output::Mail { to, mail } => {
                        process.shard_in[usize::from(to.0)].push_back(ShardIn::Mail(mail));
                    }
                    Output::Hub(mail) => {
                        untrue.extend(process.mail_lies(&mail));
                        notes.extend(said(&mail));
                        process.hub_in.push_back(HubIn::Mail(mail));
                    }
                    Output::Feed(conn) => fed.push(conn),
                    Output::Storing(_) => {}
                    Output::HearOut { conn, client } => {
                        fed.push(conn);
                        process.shard_in[shard].push_back(ShardIn::Heard(client));
                    }
                    // Clients here have one stream.
                    Output::FeedStream { .. } | Output::CloseStream { .. } => {}
                    Output::ReadQueue(read) => {
                        pages.push(read.perform());
                    }
                    Output::CheckPassword { .. } => unreachable!("no client has a password"),
                    Output::Close { conn, last, .. } => {
                        written.push((conn, last.into_bytes()));
                        closed.push(conn);
                    }
                }
            }
            process.honesty.turn_ended(shard, None);
            for conn in fed {
                process.feed(shard, conn, now);
                again = true;
            }
            while let Some((conn, _)) = process.shards[shard].poll_dirty() {
                let core = &mut process.shards[shard];
                let Some(out) = core.unwritten(conn).map(|mut out| out.take_all()) else {
                    continue;
                };
                let (len, low) = (out.len(), core.output_bytes_high() / 2);
                written.push((conn, out));
                if len >= low {
                    core.handle_writable(conn, now);
                    again = true;
                }
            }
        }
        process.shards[shard].check_invariants();
        let held = process.held(now);
        let books = process.shared.ledger.by_class();
        let (mut lies, mut promised) = (Vec::new(), Vec::new());
        for (conn, bytes) in &written {
            let (more, stored) = process.honesty.written(*conn, bytes);
            lies.extend(more);
            promised.extend(stored);
        }
        // What is being imported is still stored where it comes from.
        let stores = self.nodes.iter().filter_map(|node| Some(&node.process.as_ref()?.store));
        promised.retain(|stored| stores.clone().all(|store| !stored.is_in(store)));
        lies.extend(promised.into_iter().map(|stored| format!("{stored:?} is not")));
        for note in notes {
            self.note(format_args!("{id} {note}"));
        }
        for (books, held) in books.iter().zip(held.messages) {
            let off = books.balance(held);
            if off != 0 {
                self.oracle.fail("ledger", format!("{id} is off by {off}: {held} held, {books:?}"));
            }
        }
        for lie in untrue {
            self.oracle.fail("custody", format!("{id}: {lie}"));
        }
        for lie in lies {
            self.oracle.fail("honest acks", format!("{id}: {lie}"));
        }
        for (conn, bytes) in written {
            self.send_down(conn, bytes);
        }
        for conn in closed {
            self.close_from_node(conn, life);
        }
        for page in pages {
            let delay = self.chance(MS / 10..20 * MS);
            self.at(delay, Event::Read { node, life, shard, page });
        }
        self.after_turn(node);
    }

    fn close_from_node(&mut self, conn: ConnId, life: u64) {
        let Some(wire) = self.wires.get_mut(&conn.0) else { return };
        if wire.life != life || !wire.node_open {
            return;
        }
        wire.node_open = false;
        let delay = wire.down_until.max(self.now) - self.now + 1;
        self.at(delay, Event::DownClosed { conn: conn.0 });
    }

    /// Wakes whoever got something, and plans what is due later.
    fn after_turn(&mut self, node: usize) {
        let now = self.now;
        let Some(process) = &self.nodes[node].process else { return };
        let mut wakes = Vec::new();
        for (shard, inbox) in process.shard_in.iter().enumerate() {
            let due = process.shards[shard].poll_timeout().map(|due| due.0 * MS);
            wakes.push((Thread::Shard(shard), !inbox.is_empty(), due));
        }
        let due = Some(process.hub.poll_timeout().0 * MS);
        let is_woken = self.nodes[node]
            .things
            .as_ref()
            .is_some_and(|it| it.has_input.load(std::sync::atomic::Ordering::Relaxed));
        wakes.push((Thread::Hub, is_woken || !process.hub_in.is_empty(), due));
        let writes = !process.writer.is_empty() && !process.writing;
        for (thread, mail, due) in wakes {
            if mail {
                self.wake_soon(node, thread);
            }
            if let Some(due) = due {
                self.wake(node, thread, due.saturating_sub(now).max(1));
            }
        }
        if writes {
            let life = self.nodes[node].life;
            let delay = self.commit_takes(node);
            if let Some(process) = &mut self.nodes[node].process {
                process.writing = true;
            }
            self.at(delay, Event::Write { node, life });
        }
    }

    /// The writer commits a group: some or all of what waits, in order.
    fn write(&mut self, node: usize) {
        let share = self.rng.random_range(1..=8);
        // An operating system writes back now and then, unasked.
        let written_back = self.nodes[node].power == Power::Steady || self.rng.random_bool(0.02);
        let Some(process) = &mut self.nodes[node].process else { return };
        process.writing = false;
        let waiting = process.writer.len();
        let count = if waiting >= WHOLE_GROUP_FROM { waiting } else { waiting.min(share) };
        let group: Vec<_> = process.writer.drain(..count).collect();
        let batches: Vec<_> = group.iter().map(|(_, _, batch, _)| batch.clone()).collect();
        let sync = written_back || group.iter().any(|(.., promise)| *promise == Promise::Synced);
        let outcome = process.store.commit(&batches, sync).expect("memory can be written");
        for ((thread, ticket, ..), committed) in group.into_iter().zip(outcome) {
            match thread {
                Thread::Shard(shard) => {
                    if !committed.appended.is_empty() {
                        process.hub_in.push_back(HubIn::Appended(committed.appended));
                    }
                    process.shard_in[shard].push_back(ShardIn::Committed(ticket));
                }
                Thread::Hub => process.committed_hub(ticket, committed.appended),
            }
        }
        self.after_turn(node);
    }

    fn turn_hub(&mut self, node: usize) {
        let now = self.clock(node);
        let super::node::Node { process, files, things, .. } = &mut self.nodes[node];
        let Some(process) = process else { return };
        if process.hub.poll_timeout() <= now.mono {
            process.hub.handle_timeout(now);
        }
        for input in std::mem::take(&mut process.hub_in) {
            let hub = &mut process.hub;
            match input {
                HubIn::Mail(mail) => hub.handle_mail(mail, now),
                HubIn::LinkUp(peer, kind, addr) => hub.handle_link_up(&peer, kind, addr, now),
                HubIn::Hello(peer, kind, frame) => hub.handle_hello(&peer, kind, frame, now),
                HubIn::DialAnswered(peer, addr) => hub.handle_dial_answered(&peer, addr, now),
                HubIn::LinkDown(peer, kind) => hub.handle_link_down(peer, kind, now),
                HubIn::Frame(peer, lane, frame) => hub.handle_frame(peer, lane, frame, now),
                HubIn::Datagram(peer, bytes) => hub.handle_datagram(peer, &bytes, now),
                HubIn::Unanswered(peer, time) => hub.note_unanswered(peer, time, now),
                HubIn::Committed(ticket) => hub.handle_commit(ticket, Ok(()), now),
                HubIn::Appended(rows) => hub.handle_appended(rows, now),
                HubIn::Service(service) => hub.set_service(service, now),
                HubIn::Issue(setting) => hub.issue_settings(vec![setting], now),
                HubIn::Forget(node) => {
                    // A node that is there again is not forgotten.
                    let _ = hub.forget_node(node, now);
                }
            }
        }
        let mut outputs = Vec::new();
        let mut again = true;
        while std::mem::take(&mut again) {
            files.iter_mut().for_each(|it| it.turn(process, now));
            while process.hub.poll_setting().is_some() {}
            things.iter_mut().for_each(|it| it.turn(process, now));
            process.hub.end_turn(now);
            while let Some(output) = process.hub.poll_output() {
                match output {
                    HubOutput::Commit { ticket, batch, promise } => {
                        process.writer.push_back((Thread::Hub, ticket, batch, promise));
                    }
                    HubOutput::Mail { to, mail } => {
                        process.shard_in[usize::from(to.0)].push_back(ShardIn::Mail(mail));
                    }
                    HubOutput::ReadForward { peer, class, from_seq, bytes_max } => {
                        let log = LogKey::Forward { peer, class };
                        let store = &process.store;
                        let rows = store.read_log(log, from_seq, FORWARD_ROWS, bytes_max);
                        let rows = rows.expect("memory can be read");
                        let next = rows.last().map_or(from_seq, |(seq, _)| seq + 1);
                        let end = store.log_bounds(log).expect("memory can be read").next;
                        let hub = &mut process.hub;
                        hub.handle_forward_rows(peer, class, from_seq, rows, next >= end, now);
                        again = true;
                    }
                    HubOutput::IndirectLink { .. } | HubOutput::Webhooks(..) => {}
                    output @ (HubOutput::Hello { .. }
                    | HubOutput::Send { .. }
                    | HubOutput::Datagram { .. }
                    | HubOutput::Dial { .. }
                    | HubOutput::Close { .. }
                    | HubOutput::Refused { .. }
                    | HubOutput::JoinUnanswered { .. }
                    | HubOutput::DiskBehind { .. }
                    | HubOutput::OutboxAppended { .. }
                    | HubOutput::Admin { .. }
                    | HubOutput::Uplink { .. }
                    | HubOutput::Found { .. }
                    | HubOutput::MemberUp(_)
                    | HubOutput::MemberDown(_)) => outputs.push(output),
                }
            }
        }
        for output in outputs {
            self.hub_output(node, output);
        }
        self.after_turn(node);
    }

    /// Whether a node gets no acknowledgement from a peer.
    fn is_silent_to(&self, node: usize, peer: usize) -> bool {
        let is_deaf = |from, to| self.network.is_deaf(from, to, self.now);
        let is_stopped = self.nodes[peer].process.is_none() || self.paused(peer).is_some();
        is_stopped || is_deaf(node, peer) || is_deaf(peer, node)
    }

    fn hub_output(&mut self, node: usize, output: HubOutput) {
        let latency = self.network.latency.clone();
        let mut at = self.now + self.chance(latency);
        match output {
            HubOutput::Hello { peer, kind, frame } => {
                let to = self.index(peer);
                let link = self.network.link(node, to, kind);
                if let Some(link) = link
                    && self.network.is_first_greeting(node, to, kind, link)
                {
                    self.network.greeting(node, to, kind, at);
                    let event = Event::Hello { from: node, to, kind, link, frame };
                    self.at(at - self.now, event);
                }
            }
            HubOutput::Send { peer, lane, frame } => {
                let id = &self.nodes[node].id;
                let process = self.nodes[node].process.as_ref();
                let lie = process.and_then(|process| process.frame_lies(id.key(), peer, &frame));
                if let Some(lie) = lie {
                    let text = format!("{id}: {lie}");
                    self.oracle.fail("custody", text);
                }
                let is_spare = self.network.left_out > 0.0 && may_be_left_out(&frame);
                if is_spare && self.rng.random_bool(self.network.left_out) {
                    return;
                }
                let to = self.index(peer);
                if lane == verge_mesh_proto::Lane::Control && self.is_silent_to(node, to) {
                    self.at(SILENCE.as_micros() as u64, Event::Check { from: node, to });
                }
                if let Some(link) = self.network.link(node, to, lane.link()) {
                    if self.rng.random_bool(self.network.frame_loss) {
                        at += 2 * self.network.latency.end;
                    }
                    let at = self.network.arrival(node, to, lane, at);
                    self.at(at - self.now, Event::Frame { from: node, to, lane, link, frame });
                }
            }
            HubOutput::Datagram { peer, bytes } => {
                let to = self.index(peer);
                let deaf = self.network.is_deaf(node, to, self.now);
                if !self.rng.random_bool(self.network.datagram_loss) && !deaf {
                    self.at(at - self.now, Event::Datagram { from: node, to, bytes });
                }
            }
            HubOutput::Dial { addr: target, kind, .. } => {
                if let Some(to) = (0..self.nodes.len()).find(|to| addr(*to) == target) {
                    self.at(at - self.now, Event::Dial { from: node, to, kind });
                }
            }
            HubOutput::Close { peer, reason } => {
                let text = format!("{} closed {peer}: {reason}", self.nodes[node].id);
                self.oracle.fail("no node breaks the protocol", text);
            }
            HubOutput::Refused { peer, kind, reason } => {
                let to = self.index(peer.key());
                self.note(format_args!("{peer} refused: {reason}"));
                self.part(node, to, kind);
            }
            HubOutput::DiskBehind { peer, .. } => {
                let text = format!("{} is said to be behind by {peer}", self.nodes[node].id);
                self.oracle.fail("no disk is behind", text);
            }
            HubOutput::MemberUp(info) => {
                let id = self.nodes[node].id.clone();
                self.note(format_args!("{id} sees {} up", info.node_id));
            }
            HubOutput::MemberDown(other) => {
                let id = self.nodes[node].id.clone();
                self.note(format_args!("{id} sees {other} down"));
            }
            HubOutput::JoinUnanswered { .. }
            | HubOutput::Admin { .. }
            | HubOutput::Uplink { .. } => {}
            HubOutput::OutboxAppended { .. }
            | HubOutput::IndirectLink { .. }
            | HubOutput::Webhooks(..)
            | HubOutput::Commit { .. }
            | HubOutput::Mail { .. }
            | HubOutput::Found { .. }
            | HubOutput::ReadForward { .. } => unreachable!("done in the turn, or never asked for"),
        }
    }

    fn dial(&mut self, from: usize, to: usize, kind: verge_mesh_proto::LinkKind) {
        // A handshake needs both processes to run.
        if self.is_silent_to(from, to)
            || self.is_silent_to(to, from)
            || self.network.is_cut(from, to, kind)
        {
            return;
        }
        let peer = self.nodes[to].id.clone();
        if self.network.link(from, to, kind).is_some() {
            return self.tell_hub(from, HubIn::DialAnswered(peer, addr(to)));
        }
        self.network.join(from, to, kind, self.now);
        for (node, other) in [(from, to), (to, from)] {
            let peer = self.nodes[other].id.clone();
            self.tell_hub(node, HubIn::LinkUp(peer, kind, addr(other)));
        }
    }

    fn index(&self, key: NodeKey) -> usize {
        *self.indices.get(&key).expect("nodes know no others")
    }
}

impl super::node::Process {
    /// Offers a shard the bytes it has not consumed.
    fn feed(&mut self, shard: usize, conn: ConnId, now: Now) {
        let Some(unread) = self.unread.get_mut(&conn) else { return };
        let used = self.shards[shard].handle_bytes(conn, unread, now);
        self.honesty.consumed(shard, conn, &unread[..used]);
        unread.drain(..used);
    }

    fn committed_hub(&mut self, ticket: Ticket, appended: Vec<(LogKey, u64, Bytes)>) {
        if !appended.is_empty() {
            self.hub_in.push_back(HubIn::Appended(appended));
        }
        self.hub_in.push_back(HubIn::Committed(ticket));
    }
}

/// What a shard says to other nodes, for the log.
#[expect(clippy::wildcard_enum_match_arm, reason = "other mail is of no interest here")]
fn said(mail: &HubMail) -> Option<String> {
    match mail {
        HubMail::Handover { to, frame } => {
            let frame = HandoverFrame::decode(frame).ok()?;
            let HandoverFrame { client, fragment, claim, body } = frame;
            let said = match body {
                Body::Sealed(header) => format!(
                    "Sealed end {:?} settled {} open {:?}",
                    header.end,
                    header.settled.len(),
                    header.open_fragments
                ),
                Body::Entries { after, entries, more, closed, .. } => {
                    let texts = entries.iter().map(|entry| {
                        let text = String::from_utf8_lossy(&entry.message.payload);
                        format!("{text} {:?}", entry.state)
                    });
                    let texts = texts
                        .zip(&entries)
                        .map(|(text, entry)| text + if entry.ahead { " ahead" } else { "" });
                    let texts: Vec<_> = texts.collect();
                    format!("Entries {after:?} {texts:?} more {more} closed {closed}")
                }
                body @ (Body::Takeover
                | Body::Refused(_)
                | Body::Pull { .. }
                | Body::Nudge
                | Body::Routed { .. }
                | Body::Offer(_)
                | Body::Copy { .. }
                | Body::Copied { .. }
                | Body::Drained) => format!("{body:?}"),
            };
            Some(format!("→ {to} {client} log {fragment} claim {claim}: {said}"))
        }
        HubMail::PutRegistry { client, entry } => {
            Some(format!("puts {client} {} {:?}", entry.owner_claim(), entry.fragments))
        }
        HubMail::Trail { to, frame } => {
            Some(format!("→ {to} trail of {} {:?}", frame.client, frame.word))
        }
        HubMail::Begun(begun) => Some(format!("begins {} {}", begun.client, begun.session)),
        HubMail::Lookup { client, .. } => Some(format!("seeks {client}")),
        HubMail::AddRoute(filter) => Some(format!("routes {}", filter.as_str())),
        HubMail::RemoveRoute(filter) => Some(format!("unroutes {}", filter.as_str())),
        _ => None,
    }
}

fn info(promise: Promise) -> ConnectionInfo {
    ConnectionInfo {
        peer: ([127, 0, 0, 1], 40_000).into(),
        listener: "tcp://127.0.0.1:1883".into(),
        certificate_subject: None,
        promise,
        keep_alive_secs_max: 0,
        allow_anonymous: true,
    }
}

fn mounted(mountpoint: &str) -> Box<Admission> {
    let template = verge_access::Template::parse(mountpoint, &[]).expect("it has no placeholder");
    Box::new(Admission {
        principal: None,
        login: <_>::default(),
        mountpoint: Some(template.into()),
    })
}
