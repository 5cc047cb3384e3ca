//! The event loop: reads keys, signals and the clock, asks the nodes, draws.
//!
//! A task of its own asks the nodes, so that a slow node never blocks the screen.

mod tasks;

use std::io::{IsTerminal, Write as _};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use crossterm::event::{self, Event, MouseEventKind};
use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;

use crate::dashboard::{Dashboard, Work};
use crate::details::Wanted;
use crate::login::Login;
use crate::look::Look;
use crate::lookup::Reply;
use crate::model::{Model, Notice, Screen};
use crate::order::Order;
use crate::panel::Controls;
use crate::recording::{Recorder, Recording};
use crate::source::{self, Lookups, Source};
use crate::target::TargetArgs;
use crate::terminal::{self, Taken};
use crate::theme::Level;
use crate::update::{Effect, Message};
use crate::{private, svg, units, view};
use tasks::Feed;

/// Capacity of the queues; senders wait while a queue is full.
const QUEUE: usize = 64;
/// Interval at which ages are redrawn, in milliseconds.
const TICK_MS: u64 = 250;
/// Interval at which the keyboard thread checks whether the dashboard still runs, in milliseconds.
const KEYS_MS: u64 = 200;
/// Maximum number of saves of one screen with the same time.
const SAVES_MAX: u32 = 100;
/// Minimum interval between two rounds, in milliseconds.
const INTERVAL_MS_MIN: u64 = 100;

/// Nodes to ask, and what to show of them.
#[derive(Clone, Debug)]
pub struct Options {
    /// Client addresses of nodes, `HOST:PORT`; the first is asked first.
    pub addrs: Vec<String>,
    /// Milliseconds between two rounds of requests; at least 100.
    pub interval_ms: u64,
    /// The first screen.
    pub screen: Screen,
    /// For [`once`] and [`frame`]: number of rounds before the frame is drawn, so that its curves have a
    /// history.
    pub rounds: u32,
    /// Message shown in the last line for the first [`NOTICE_MS`](crate::model::NOTICE_MS) milliseconds.
    pub notice: Option<String>,
    /// The login to use.
    pub login: Login,
    /// Look of the frames.
    pub look: Look,
    /// File to record the answers in; it must not exist.
    pub record: Option<PathBuf>,
    /// Recording to show instead of a live cluster.
    pub from: Option<PathBuf>,
    /// The key that the screen of keys shows; empty: none yet.
    pub key: String,
    /// Whether to send no orders.
    pub read_only: bool,
    /// Whether to use the mouse from the start.
    pub mouse: bool,
    /// Clusters to change to, by the names of their profiles; the first is that of the start.
    pub profiles: Vec<(String, TargetArgs)>,
}

/// A future of this crate. Boxed, because a future is compiled in the crate that makes it an object or polls
/// it: so `caskctl` and `casktop` do not each compile the dashboard.
pub type Boxed<T> = Pin<Box<dyn Future<Output = anyhow::Result<T>>>>;

impl Default for Options {
    fn default() -> Self {
        Self {
            addrs: vec!["127.0.0.1:7900".to_owned()],
            interval_ms: 1000,
            screen: Screen::default(),
            rounds: 1,
            notice: None,
            login: Login::default(),
            look: Look::of_terminal(),
            record: None,
            from: None,
            key: String::new(),
            read_only: false,
            mouse: true,
            profiles: Vec::new(),
        }
    }
}

impl From<&str> for Options {
    /// Parses one address, or several separated by commas.
    fn from(addrs: &str) -> Self {
        let addrs =
            addrs.split(',').map(str::trim).filter(|addr| !addr.is_empty()).map(str::to_owned).collect();
        Self { addrs, ..Self::default() }
    }
}

impl Options {
    fn checked(mut self) -> anyhow::Result<Self> {
        if self.addrs.is_empty() {
            bail!("no node address; name one with --addr HOST:PORT");
        }
        self.interval_ms = self.interval_ms.max(INTERVAL_MS_MIN);
        Ok(self)
    }
}

/// Shows the dashboard until the operator leaves it or the process receives a stop signal.
///
/// # Errors
/// Standard input or output is not a terminal, or the terminal fails. A cluster that does not answer is not
/// an error: the dashboard shows the failure and asks again.
pub fn run(options: Options) -> Boxed<()> {
    Box::pin(show(first_state(&options), options, None))
}

/// Shows the dashboard as [`run`] does, with the plan screen first.
///
/// # Errors
/// As [`run`].
pub fn run_at_plan(options: Options) -> Boxed<()> {
    Box::pin(show(first_state(&options).with_plan_open(), options, None))
}

/// Returns the state before the first answer.
pub(crate) fn first_state(options: &Options) -> Dashboard {
    let notice = |text: &String| Notice { level: Level::Good, text: text.clone(), at_ms: 0 };
    Dashboard::from(Model {
        key: options.key.clone(),
        read_only: options.read_only,
        mouse: options.mouse,
        recorded: options.from.is_some(),
        notice: options.notice.as_ref().map(notice),
        ..Model::new(options.interval_ms.max(INTERVAL_MS_MIN), options.screen)
    })
}

/// Runs the event loop from this first state.
pub(crate) async fn show(
    mut dashboard: Dashboard,
    options: Options,
    controls: Option<Controls>,
) -> anyhow::Result<()> {
    let options = options.checked()?;
    if !std::io::stdout().is_terminal() || !std::io::stdin().is_terminal() {
        bail!("the dashboard needs a terminal; print one frame of text with --once");
    }
    let (messages, inbox) = mpsc::channel(QUEUE);
    // Install the handlers before taking the terminal: a signal must end the loop, which restores the
    // terminal.
    let mut signals = Signals::new().context("cannot install signal handlers")?;
    let feed = Feed::start(&options, messages.clone())?;
    let taken = Taken::take().context("cannot set up the terminal")?;
    taken.use_mouse(options.mouse).context("cannot write to the terminal")?;
    let keys = messages.clone();
    let reading = std::thread::spawn(move || read_keys(&keys));
    let mut shell = Shell { options, taken, feed, messages, inbox, controls };
    let (start, mut tick) = (Instant::now(), tokio::time::interval(Duration::from_millis(TICK_MS)));
    loop {
        dashboard.panel = shell.controls.as_ref().map(|controls| controls.panel.borrow().clone());
        draw(&mut shell.taken, &mut dashboard, shell.options.look).context("cannot write to the terminal")?;
        let message = tokio::select! {
            message = shell.inbox.recv() => message.unwrap_or(Message::Tick),
            Some(reply) = shell.feed.replies.recv() => {
                dashboard.take(reply);
                Message::Tick
            }
            _ = tick.tick() => Message::Tick,
            () = signals.recv() => return Ok(()),
        };
        let now_ms = start.elapsed().as_millis() as u64;
        match dashboard.update(now_ms, message) {
            Some(Work::Effect(Effect::Quit)) => return Ok(()),
            Some(work) => {
                if let Some(outcome) = shell.work(work, &mut dashboard).await? {
                    dashboard.update(now_ms, outcome);
                }
            }
            None => {}
        }
        shell.feed.want(&mut dashboard);
        // A panic of another thread has restored the terminal already and printed its message.
        ensure!(!reading.is_finished() && terminal::is_taken(), "cannot read the terminal any more");
        ensure!(
            !shell.feed.task.is_finished(),
            "the task that asks the nodes ended; this is a bug of casktop"
        );
    }
}

/// The terminal and the queues of the event loop.
struct Shell {
    options: Options,
    taken: Taken,
    feed: Feed,
    messages: mpsc::Sender<Message>,
    inbox: mpsc::Receiver<Message>,
    controls: Option<Controls>,
}

impl Shell {
    /// Does or starts the work. Returns the message about its outcome, if that is known at once.
    async fn work(&mut self, work: Work, dashboard: &mut Dashboard) -> anyhow::Result<Option<Message>> {
        let look = self.options.look;
        match work {
            Work::Playground(request) => {
                if self.controls.as_ref().is_some_and(|to| to.requests.try_send(request).is_err()) {
                    return Ok(Some(Message::Failed("the playground is busy: try again".to_owned())));
                }
            }
            Work::Commit(command) => {
                let (addr, login) = (asked_node(&dashboard.model), self.options.login.clone());
                let replies = self.feed.to_replies.clone();
                tokio::spawn(async move {
                    let answer = source::send_words(&addr, &login, &command).await;
                    let _ = replies.send(Reply::Committed(answer)).await;
                });
            }
            Work::Effect(Effect::Mouse(on)) => drop(self.taken.use_mouse(on)),
            Work::Effect(Effect::Send(order)) => {
                send(&dashboard.model, &self.options.login, order, self.messages.clone());
            }
            Work::Effect(Effect::Save) => {
                let size = self.taken.terminal.size().context("cannot read the size of the terminal")?;
                let frame = drawn(dashboard, look, size.width, size.height);
                return Ok(Some(message_of(save(&frame, &dashboard.model, look))));
            }
            Work::Effect(Effect::NextCluster) => {
                let changed = next_cluster(&mut self.options);
                if changed.is_ok() {
                    self.feed.task.abort();
                    let _ = (&mut self.feed.task).await;
                    // What is left in the queue is about the former cluster.
                    while self.inbox.try_recv().is_ok() {}
                    self.feed = Feed::start(&self.options, self.messages.clone())?;
                    *dashboard =
                        first_state(&Options { screen: dashboard.model.screen, ..self.options.clone() });
                }
                return Ok(Some(message_of(changed)));
            }
            // A full queue means that a refresh is pending already.
            Work::Effect(effect) => drop(self.feed.effects.try_send(effect)),
        }
        Ok(None)
    }
}

/// Returns the message about something that was done outside of the cluster, or failed.
fn message_of(outcome: anyhow::Result<String>) -> Message {
    outcome.map_or_else(|error| Message::Failed(format!("{error:#}")), Message::Done)
}

/// Writes a frame as text and as picture into new files of the current directory. Returns their names.
fn save(frame: &Buffer, model: &Model, look: Look) -> anyhow::Result<String> {
    let time = units::date_and_time(model.server_ms()).replace([' ', ':'], "-");
    let name = format!("casktop-{}-{}", model.screen.title().to_lowercase(), time);
    let files = [("txt", view::text(frame)), ("svg", svg::render(frame, look.theme))];
    let is_free = |name: &String| files.iter().all(|(end, _)| !Path::new(&format!("{name}.{end}")).exists());
    let numbered = (2..=SAVES_MAX).map(|number| format!("{name}-{number}"));
    let name = std::iter::once(name.clone()).chain(numbered).find(is_free).unwrap_or_else(|| name.clone());
    for (ending, content) in files {
        let path = format!("{name}.{ending}");
        let written = private::create_new(path.as_ref()).and_then(|mut to| to.write_all(content.as_bytes()));
        written.with_context(|| format!("cannot write {path}"))?;
    }
    Ok(format!("saved {name}.txt and .svg in the current directory"))
}

/// Changes to the cluster of the next profile.
fn next_cluster(options: &mut Options) -> anyhow::Result<String> {
    ensure!(options.from.is_none() && options.record.is_none(), "a recording has one cluster");
    ensure!(options.profiles.len() > 1, "there is no other profile in ~/.config/caskade/config.toml");
    options.profiles.rotate_left(1);
    let (name, target) = options.profiles.first().context("no profile")?;
    let target = target.read()?;
    let all = std::iter::once(&target.first).chain(&target.others);
    options.addrs = all.map(ToString::to_string).collect();
    options.login = target.login;
    Ok(format!("this is the cluster of profile {name}"))
}

fn asked_node(model: &Model) -> String {
    model.snapshot.as_ref().map_or(String::new(), |snapshot| snapshot.addr.clone())
}

/// Sends an order to the asked node, in a task of its own: a drain takes seconds.
fn send(model: &Model, login: &Login, order: Order, messages: mpsc::Sender<Message>) {
    let (addr, login) = (asked_node(model), login.clone());
    tokio::spawn(async move {
        let answer = source::send(&addr, &login, &order).await;
        // If the dashboard ended meanwhile, nobody reads the answer.
        let _ = messages.send(Message::Answered(order, answer)).await;
    });
}

/// Returns one frame as text: the first screen, `width` by `height`, without colours or trailing blanks.
///
/// # Errors
/// No node answers; the message names each node and its error.
pub async fn once(options: Options, width: u16, height: u16) -> anyhow::Result<String> {
    Ok(view::text(&frame(options, width, height).await?))
}

/// Returns one frame with its colours, for [`crate::svg::render`].
///
/// # Errors
/// No node answers; the message names each node and its error.
pub fn frame(options: Options, width: u16, height: u16) -> Boxed<Buffer> {
    frame_of(first_state(&options), options, width, height)
}

/// Returns one frame of the plan screen.
///
/// # Errors
/// As [`frame`].
pub fn frame_of_plan(options: Options, width: u16, height: u16) -> Boxed<Buffer> {
    frame_of(first_state(&options).with_plan_open(), options, width, height)
}

/// Returns one frame of the screen that this first state has open.
fn frame_of(first: Dashboard, options: Options, width: u16, height: u16) -> Boxed<Buffer> {
    Box::pin(async move {
        let look = options.look;
        Ok(drawn(&ask(first, options).await?, look, width, height))
    })
}

/// Returns the dashboard after the rounds of requests that the options name.
async fn ask(mut dashboard: Dashboard, options: Options) -> anyhow::Result<Dashboard> {
    let options = options.checked()?;
    if let Some(from) = &options.from {
        let mut recording = Recording::open(from)?;
        let last = recording.len() - 1;
        dashboard.update(0, Message::Jumped(recording.read_up_to(last)?));
        return Ok(dashboard);
    }
    let mut source = Source::new(options.addrs).with_login(options.login.clone());
    let mut recorder = options.record.as_deref().map(Recorder::create).transpose()?;
    let start = Instant::now();
    // The first round selects the node whose files the next one asks for.
    let is_store: bool = matches!(dashboard.model.wanted(), Wanted::Files(_));
    for round in 0..options.rounds.max(if is_store { 2 } else { 1 }) {
        if round > 0 {
            tokio::time::sleep(Duration::from_millis(options.interval_ms)).await;
        }
        let round = source.poll(&dashboard.model.wanted()).await;
        let now_ms = start.elapsed().as_millis() as u64;
        if let Some(recorder) = &mut recorder {
            recorder.write(now_ms, &round)?;
        }
        dashboard.update(now_ms, Message::Polled(Box::new(round)));
    }
    if let Some((addr, lookup)) = dashboard.next_lookup() {
        dashboard.take(Lookups::new(options.login).ask(&addr, lookup).await);
    }
    let model = &dashboard.model;
    if model.snapshot.is_none() {
        let each: Vec<String> =
            model.failures.iter().map(|failure| format!("{} ({})", failure.addr, failure.error)).collect();
        if model.failures.iter().any(|failure| failure.error.contains(caskade_api::advice::STILL_STARTING)) {
            bail!("no node serves yet: {}", each.join(", "));
        }
        bail!(
            "no node answers: {}; start a local cluster with `caskctl playground`, or name the client \
             address of a running node with --addr HOST:PORT",
            each.join(", ")
        );
    }
    Ok(dashboard)
}

fn drawn(dashboard: &Dashboard, look: Look, width: u16, height: u16) -> Buffer {
    let mut buf = Buffer::empty(Rect::new(0, 0, width, height));
    view::draw_dashboard(dashboard, buf.area, &mut buf);
    look.apply(&mut buf);
    buf
}

/// Reads keys until the receiver of `messages` is dropped. Runs on a thread of its own because reading the
/// terminal blocks.
fn read_keys(messages: &mpsc::Sender<Message>) {
    while !messages.is_closed() {
        let message = match event::poll(Duration::from_millis(KEYS_MS)) {
            Ok(false) => continue,
            Ok(true) => match event::read() {
                Ok(Event::Key(key)) => Message::Key(key),
                Ok(Event::Mouse(event)) if event.kind == MouseEventKind::Moved => continue,
                Ok(Event::Mouse(event)) => Message::Mouse(event),
                Ok(_) => Message::Tick,
                Err(_) => return,
            },
            Err(_) => return,
        };
        if messages.blocking_send(message).is_err() {
            return;
        }
    }
}

fn draw(taken: &mut Taken, dashboard: &mut Dashboard, look: Look) -> std::io::Result<()> {
    taken.terminal.draw(|frame| {
        let area = frame.area();
        dashboard.model.width = area.width.saturating_sub(4);
        dashboard.model.hits = view::draw_dashboard(dashboard, area, frame.buffer_mut());
        look.apply(frame.buffer_mut());
    })?;
    Ok(())
}

/// Receiver of SIGTERM, SIGINT and SIGHUP. They end the dashboard, restore the terminal and exit with
/// success.
struct Signals {
    all: [Signal; 3],
}

impl Signals {
    fn new() -> std::io::Result<Self> {
        let all = [
            signal(SignalKind::terminate())?,
            signal(SignalKind::interrupt())?,
            signal(SignalKind::hangup())?,
        ];
        Ok(Self { all })
    }

    async fn recv(&mut self) {
        let [terminate, interrupt, hangup] = &mut self.all;
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
            _ = hangup.recv() => {}
        }
    }
}
