//! `shell`: commands of a node and of caskctl, from a prompt, from a pipe, or one from the command line.
//!
//! A command that fails does not end the shell. With a pipe it decides the exit code, and the shell stops
//! early only if no node answers, or SELECT is rejected.

mod link;
mod own;
mod prompt;
mod reply;
mod script;
mod session;
mod specs;
mod transaction;
mod words;

use std::io::{self, IsTerminal as _};

use anyhow::{Context as _, anyhow, bail, ensure};
use caskade_client::target::TargetArgs;
use redis::Value;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::block_in_place;

use self::own::{Own, PREFIX};
use self::prompt::Prompt;
use self::reply::{Form, error_of};
use self::script::Script;
use self::session::Session;
use self::specs::Specs;
use self::transaction::Transaction;
use self::words::Words;
use crate::args::{SHARED_NAMES, ShellArgs};
use crate::client::{Addr, ClientError};
use crate::delay;
use crate::exit::{Exit, is_broken_pipe};
use crate::output::{Output, note};

const HELP: &str = "\
Type a command of a node, quoted as in redis-cli, or one of caskctl, such as status, nodes or plan.
Where both have a name, the node's command runs. `caskctl wait healthy` runs the other.
Tab completes, Ctrl-R searches the history, Ctrl-C ends a command, and `exit` or Ctrl-D the shell.
`help COMMAND` describes a command, `help caskctl` lists those of caskctl, `help @GROUP` those of a node:";

/// Runs `caskctl shell`, or a command line that is a command of the node.
pub(crate) async fn run(args: &ShellArgs, target: &TargetArgs, out: &mut Output) -> anyhow::Result<Exit> {
    let form = match out.json {
        true => Form::Json,
        false if args.no_raw || (out.is_terminal && !args.raw) => Form::Typed,
        false => Form::Raw(out.view(args.raw)),
    };
    let flags = target.tls_flags()?.into_iter().chain(out.json.then(|| "--json".into())).collect();
    let mut session = Session::new(Addr::of(target.find().await?).await);
    session.connect().await?;
    session.any.remember_members().await;
    let mut shell =
        Shell { session, own: Own::new(flags), specs: Specs::default(), form, interrupt: None, out };
    if !args.only.is_empty() {
        shell.only(&Words(args.only.iter().map(|word| word.as_encoded_bytes().to_vec()).collect())).await
    } else if args.relayed {
        shell.relayed().await
    } else if io::stdin().is_terminal() {
        shell.prompt().await
    } else {
        shell.pipe().await
    }
}

struct Shell<'a> {
    session: Session,
    own: Own,
    specs: Specs,
    form: Form,
    /// Ctrl-C since the present line was typed; `None`: nobody types, and the signal ends the program.
    interrupt: Option<Signal>,
    out: &'a mut Output,
}

impl Shell<'_> {
    /// Runs the one command of the command line. As with `caskctl get`, nil is the answer no.
    async fn only(&mut self, words: &Words) -> anyhow::Result<Exit> {
        ensure!(
            !["multi", "watch"].contains(&words.name(0).as_str()),
            "nothing was sent: a transaction needs one connection; type or pipe it into `caskctl shell`"
        );
        let reply = self.send(words).await?;
        if let Value::ServerError(error) = reply {
            return Err(ClientError::of(&self.session.any.present(), &error.into()).into());
        }
        self.show(words, &reply).await?;
        Ok(Exit::yes(reply != Value::Nil))
    }

    async fn prompt(&mut self) -> anyhow::Result<Exit> {
        let mut prompt = Prompt::open(self.own.program.clone(), self.out.has_colours)?;
        note("type `help` for help, and `exit` to leave");
        let mut specs_login = None;
        loop {
            self.session.learn_members().await;
            // Another user may be allowed to read the descriptions.
            let login = Some(self.session.any.login().clone());
            if self.specs.is_empty() && specs_login != login {
                specs_login = login;
                self.read_specs().await;
            }
            prompt.set_specs(&self.specs);
            let Some(input) = block_in_place(|| prompt.read(&self.session.prompt()))? else {
                return Ok(Exit::Done);
            };
            self.interrupt = Some(signal(SignalKind::interrupt())?);
            let is_pasted = input.trim().contains('\n');
            for line in input.lines() {
                match self.line(line.as_bytes(), is_pasted).await {
                    Ok(None) => return Ok(Exit::Done),
                    Ok(Some(_)) => {}
                    Err(error) if is_broken_pipe(&error) => return Err(error),
                    Err(error) => {
                        note(&format!("{error:#}"));
                        if is_pasted {
                            note("the rest of the pasted lines was not run");
                            break;
                        }
                    }
                }
            }
        }
    }

    /// Runs the lines that a person types into another program. As at the prompt, no failure ends the shell.
    async fn relayed(&mut self) -> anyhow::Result<Exit> {
        while let Some(line) = block_in_place(|| io::stdin().lines().next()) {
            self.session.learn_members().await;
            match self.line(line?.as_bytes(), false).await {
                Ok(None) => break,
                Ok(Some(_)) => {}
                Err(error) => note(&format!("{error:#}")),
            }
        }
        Ok(Exit::Done)
    }

    async fn pipe(&mut self) -> anyhow::Result<Exit> {
        let unreadable = |number: u64| format!("cannot read line {number}; it and the rest were not run");
        self.session.learn_members().await;
        let mut script = Script::new(io::stdin().lock());
        let mut worst = Exit::Done;
        for number in 1.. {
            let Some(line) = block_in_place(|| script.line()).with_context(|| unreadable(number))? else {
                break;
            };
            match self.line(&line, true).await {
                Ok(None) => break,
                Ok(Some(Exit::Done)) => {}
                Ok(Some(Exit::No)) => worst = if worst == Exit::Done { Exit::No } else { worst },
                Ok(Some(_)) => {
                    note(&format!("line {number} has failed"));
                    worst = Exit::Failed;
                }
                Err(error) if is_broken_pipe(&error) || is_unconnected(&error) => {
                    bail!("line {number}: {error:#}; the lines after it were not run")
                }
                Err(error) => {
                    note(&format!("line {number}: {error:#}"));
                    worst = Exit::Failed;
                }
            }
            self.session.learn_members().await;
        }
        ensure!(
            !self.session.transaction.is_queue(),
            "the input ends before EXEC; none of the commands after MULTI was executed"
        );
        Ok(worst)
    }

    /// Runs a line; `None`: it ends the shell. `is_unseen`: the next line is given already.
    async fn line(&mut self, line: &[u8], is_unseen: bool) -> anyhow::Result<Option<Exit>> {
        let outcome = self.dispatch(line).await;
        // EXEC would execute the transaction without this command.
        if outcome.is_err() && is_unseen && self.session.transaction != Transaction::None {
            self.session.take_link();
        }
        outcome
    }

    async fn dispatch(&mut self, line: &[u8]) -> anyhow::Result<Option<Exit>> {
        if line.trim_ascii_start().first().is_none_or(|first| *first == b'#') {
            return Ok(Some(Exit::Done));
        }
        let words = Words::of(line).map_err(|why| anyhow!("not sent: {why}"))?;
        let own = self.own.arguments(&words).filter(|_| !self.session.transaction.is_queue());
        Ok(Some(match (words.name(0).as_str(), own) {
            ("exit" | "quit", _) => return Ok(None),
            ("help" | "?", _) => self.help(&words).await?,
            (_, Some(line)) => self.run_own(&line).await?,
            (_, None) => self.command(&words).await?,
        }))
    }

    async fn run_own(&mut self, line: &[std::ffi::OsString]) -> anyhow::Result<Exit> {
        ensure!(!self.session.transaction.is_lost(), "not run: a transaction is lost; end it with DISCARD");
        self.own.run(line, &self.session.any, self.interrupt.is_some()).await
    }

    /// Runs a command of the node.
    async fn command(&mut self, words: &Words) -> anyhow::Result<Exit> {
        let reply = self.send(words).await?;
        // The lines after it, which may be given already, are meant for another database.
        if let ("select", Value::ServerError(error)) = (words.name(0).as_str(), &reply) {
            return Err(ClientError::of(&self.session.any.present(), &error.clone().into()).into());
        }
        self.show(words, &reply).await?;
        let error = error_of(&reply);
        if own::was_meant(words, error.as_ref().is_some_and(|error| error.starts_with("ERR"))) {
            let name = words.name(0);
            note(&format!(
                "this was the node's {}; for caskctl's, type `{PREFIX} {name} ...`",
                words.text(0)
            ));
        }
        let is_exec = words.name(0) == "exec";
        Ok(match reply {
            Value::Nil if is_exec => Exit::No,
            Value::Array(replies) if replies.iter().any(|reply| error_of(reply).is_some()) => Exit::Failed,
            _ if error.is_some() => Exit::Failed,
            _ => Exit::Done,
        })
    }

    async fn send(&mut self, words: &Words) -> anyhow::Result<Value> {
        // The shell takes one reply for each command.
        match (words.name(0).as_str(), words.name(1).as_str()) {
            ("client", "reply") => bail!("not sent: the shell needs the reply to every command"),
            ("unsubscribe" | "punsubscribe" | "sunsubscribe", _) => {
                bail!("not sent: no subscription is open; Ctrl-C ends one")
            }
            _ if is_stream(words) && self.session.transaction != Transaction::None => {
                bail!("not sent: a transaction is open; end it first")
            }
            _ => {}
        }
        let addr = self.session.any.clone();
        tokio::select! {
            biased;
            reply = delay::announced(&addr, self.session.send(words)) => reply,
            () = interrupted(&mut self.interrupt) => {
                bail!("interrupted; a write may or may not have been applied: read the key first")
            }
        }
    }

    /// Prints a reply, and the stream that it begins.
    async fn show(&mut self, words: &Words, reply: &Value) -> anyhow::Result<()> {
        for message in self.session.take_messages() {
            self.form.print(words, &message, self.out)?;
        }
        self.form.print(words, reply, self.out)?;
        if !is_stream(words) || error_of(reply).is_some() {
            return Ok(());
        }
        // Closing the connection ends the stream; the next command opens another.
        let Some(mut link) = self.session.take_link() else { return Ok(()) };
        if self.interrupt.is_some() {
            note("reading messages; Ctrl-C returns to the prompt");
        }
        let node = link.addr.clone();
        let lost = loop {
            tokio::select! {
                biased;
                () = interrupted(&mut self.interrupt) => break None,
                message = link.receive() => match message {
                    Ok(message) => self.form.print(words, &message, self.out)?,
                    Err(error) => break Some(error),
                },
                error = node.hangs_in_stream() => break Some(error),
            }
        };
        drop(link);
        if let Some(error) = lost {
            self.session.any.pass_over(&node);
            let (name, cause) = (words.name(0).to_ascii_uppercase(), error.cause());
            bail!(
                "{name} has ended with its connection to {node}: {cause}; later messages are lost; repeat it"
            );
        }
        // The terminal has printed ^C.
        self.out.line("")?;
        self.out.flush()?;
        Ok(self.session.connect().await?)
    }

    async fn read_specs(&mut self) {
        if let Some(docs) = self.session.question(redis::cmd("COMMAND").arg("DOCS")).await {
            self.specs = Specs::of(&docs);
        }
    }

    async fn help(&mut self, words: &Words) -> anyhow::Result<Exit> {
        if self.specs.is_empty() {
            self.read_specs().await;
        }
        let asked = Words(words.0.iter().skip(1).cloned().collect());
        if let Some(line) = self.own.arguments(&asked) {
            return self.run_own(&[line, vec!["--help".into()]].concat()).await;
        }
        let topic = format!("{} {}", asked.name(0), asked.name(1)).trim().to_owned();
        let mut text = match self.specs.help(&topic) {
            _ if topic.is_empty() => format!("{HELP}\n  {}", Vec::from_iter(self.specs.groups()).join(" ")),
            Some(text) => text,
            None if self.specs.is_empty() => bail!("no help: the node has not answered COMMAND DOCS; log in"),
            None => bail!("no command is named '{topic}'; `help` lists the groups of commands"),
        };
        if SHARED_NAMES.contains(&topic.as_str()) {
            text.push_str(&format!("\ncaskctl has a command of this name, too: `help {PREFIX} {topic}`"));
        }
        self.out.line(&text)?;
        self.out.flush()?;
        Ok(Exit::Done)
    }
}

/// Returns whether messages follow the reply to this command.
fn is_stream(words: &Words) -> bool {
    ["subscribe", "psubscribe", "ssubscribe", "monitor"].contains(&words.name(0).as_str())
}

/// Returns whether no node could be reached, or none lets this user in.
fn is_unconnected(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(ClientError::NoConnection { .. } | ClientError::Refused { .. }))
}

async fn interrupted(interrupt: &mut Option<Signal>) {
    match interrupt {
        Some(interrupt) => interrupt.recv().await.unwrap_or_default(),
        None => std::future::pending().await,
    }
}
