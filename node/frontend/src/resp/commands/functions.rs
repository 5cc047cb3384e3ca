//! `FUNCTION` and `FCALL`: libraries of Lua functions, which all nodes share. A function runs like a script
//! (see `scripting`).

use std::sync::Arc;

use bytes::Bytes;
use caskade_api::{dump, glob};
use caskade_data::Reach;

use super::context::{Context, Handled, later};
use super::errors::{integer, wrong_subcommand};
use super::scripting::{self, Found};
use crate::resp::encoder::Encoder;
use crate::resp::libraries::{Libraries, Library, find};
use crate::resp::parser::Args;
use crate::resp::reply::Refusal;
use crate::resp::scripts::Call;
use crate::resp::state::ServerState;
use crate::script::Program;

/// `FCALL function numkeys [key ...] [arg ...]`
pub(super) fn fcall(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    call(context, args, false)
}

/// `FCALL_RO function numkeys [key ...] [arg ...]`
pub(super) fn fcall_ro(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    call(context, args, true)
}

fn call(context: &mut Context<'_>, args: Args<'_>, only_reads: bool) -> Handled {
    let (server, name) = (Arc::clone(context.server), args.bytes(1));
    let wrong_count = match integer(args.get(2)).map(usize::try_from) {
        Err(_) => Some("ERR Bad number of keys provided"),
        Ok(Err(_)) => Some("ERR Number of keys can't be negative"),
        Ok(Ok(keys)) => {
            (keys > args.len() - 3).then_some("ERR Number of keys can't be greater than number of args")
        }
    };
    if let Some(error) = wrong_count {
        // Redis reports an unknown function first.
        let refused = async move { program(&server, &name, false).await.and(Err(error.into())) };
        return later(context, refused, |(), _| {});
    }
    let find = async move { program(&server, &name, only_reads).await };
    scripting::start(context, args, only_reads, Box::pin(find))
}

async fn program(server: &ServerState, name: &[u8], only_reads: bool) -> Found {
    let libraries = server.libraries.present(server).await?;
    let found = std::str::from_utf8(name).ok().and_then(|name| find(&libraries, name));
    let (library, function) = found.ok_or("ERR Function not found")?;
    if only_reads && !function.only_reads() {
        return Err("ERR Can not execute a script with write flag using *_ro command.".into());
    }
    let program = Program::Function { library: library.code.clone(), name: Arc::clone(&function.name) };
    Ok((program, function.only_reads()))
}

/// Returns whether clients send each change of the libraries to every primary, as those of Redis Cluster do.
/// All nodes but the first then find it done, which is no error.
fn gets_repeats(server: &ServerState) -> bool {
    server.reach() == Reach::OwnPartitions
}

/// Returns whether a library is there already, from the same command at another node.
fn is_repeated(server: &ServerState, libraries: &Libraries, library: &Library) -> bool {
    gets_repeats(server) && libraries.get(&library.name).is_some_and(|it| it.code.sha == library.code.sha)
}

/// `FUNCTION LOAD [REPLACE] code`
pub(super) fn load(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let last = args.len() - 1;
    for index in 2..last {
        if !args.get(index).eq_ignore_ascii_case(b"replace") {
            let option = String::from_utf8_lossy(args.get(index)).into_owned();
            return Err(format!("ERR Unknown option given: {option}").into());
        }
    }
    let (server, code, replaces) = (Arc::clone(context.server), args.bytes(last), last > 2);
    let loaded = async move {
        let library = Library::load(&server, code).await?;
        let add = |libraries: &mut Libraries| match is_repeated(&server, libraries, &library) {
            true => Ok(()),
            false => library.add_to(libraries, replaces),
        };
        server.libraries.change(&server, add).await?;
        Ok(library.name)
    };
    later(context, loaded, |name, to| to.bulk(name.as_bytes()))
}

/// `FUNCTION DELETE library`
pub(super) fn delete(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let name = String::from_utf8_lossy(args.get(2)).into_owned();
    let may_be_gone = gets_repeats(context.server);
    change(context, move |libraries| match libraries.remove(&name) {
        None if !may_be_gone => Err("ERR Library not found".into()),
        _ => Ok(()),
    })
}

/// `FUNCTION FLUSH [ASYNC | SYNC]`
pub(super) fn flush(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let is = |name: &[u8]| args.get(2).eq_ignore_ascii_case(name);
    if args.len() > 3 {
        return Err(wrong_subcommand(args));
    }
    if args.len() == 3 && !is(b"sync") && !is(b"async") {
        return Err("ERR FUNCTION FLUSH only supports SYNC|ASYNC option".into());
    }
    change(context, |libraries| {
        libraries.clear();
        Ok(())
    })
}

fn change(
    context: &Context<'_>,
    change: impl Fn(&mut Libraries) -> Result<(), Refusal> + Send + Sync + 'static,
) -> Handled {
    let server = Arc::clone(context.server);
    let changed = async move { server.libraries.change(&server, change).await };
    later(context, changed, |(), to| to.ok())
}

/// `FUNCTION DUMP`
pub(super) fn dump(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    let server = Arc::clone(context.server);
    let present = async move { server.libraries.present(&server).await };
    later(context, present, |libraries, to| {
        to.bulk(&dump::encode_libraries(libraries.values().map(|library| &library.code.source[..])));
    })
}

/// `FUNCTION RESTORE payload [FLUSH | APPEND | REPLACE]`
pub(super) fn restore(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let policy = if args.len() > 3 { args.get(3).to_ascii_lowercase() } else { b"append".to_vec() };
    if args.len() > 4 {
        return Err(wrong_subcommand(args));
    }
    if ![&b"flush"[..], b"append", b"replace"].contains(&&policy[..]) {
        return Err("ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.".into());
    }
    let codes =
        dump::decode_libraries(args.get(2)).ok_or("ERR DUMP payload version or checksum are wrong")?;
    let server = Arc::clone(context.server);
    let restored = async move {
        let mut restored = Vec::with_capacity(codes.len());
        for code in codes {
            restored.push(Library::load(&server, code.into()).await?);
        }
        let add = |libraries: &mut Libraries| {
            if policy == b"flush" {
                libraries.clear();
            }
            if restored.iter().all(|library| is_repeated(&server, libraries, library)) {
                return Ok(());
            }
            let taken = restored.iter().find(|library| libraries.contains_key(&library.name));
            if let Some(library) = taken.filter(|_| policy == b"append") {
                return Err(format!("ERR Library {} already exists", library.name).into());
            }
            restored.iter().try_for_each(|library| library.add_to(libraries, policy == b"replace"))
        };
        server.libraries.change(&server, add).await
    };
    later(context, restored, |(), to| to.ok())
}

/// `FUNCTION LIST [LIBRARYNAME pattern] [WITHCODE]`
pub(super) fn list(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let (mut pattern, mut with_code) = (None, false);
    let mut words = args.from(2);
    while let Some(word) = words.next() {
        if !with_code && word.eq_ignore_ascii_case(b"withcode") {
            with_code = true;
        } else if pattern.is_none() && word.eq_ignore_ascii_case(b"libraryname") {
            let given = words.next().ok_or("ERR library name argument was not given")?;
            pattern = Some(Bytes::copy_from_slice(given));
        } else {
            return Err(format!("ERR Unknown argument {}", String::from_utf8_lossy(word)).into());
        }
    }
    let server = Arc::clone(context.server);
    let present = async move { server.libraries.present(&server).await };
    later(context, present, move |libraries, to| {
        let fits = |library: &&Library| {
            pattern.as_ref().is_none_or(|pattern| glob::matches(pattern, library.name.as_bytes(), true))
        };
        let listed: Vec<&Library> = libraries.values().filter(fits).collect();
        to.array(listed.len());
        listed.into_iter().for_each(|library| write_library(library, with_code, to));
    })
}

fn write_library(library: &Library, with_code: bool, to: &mut Encoder<'_>) {
    to.map(3 + usize::from(with_code));
    to.name("library_name");
    to.name(&library.name);
    to.name("engine");
    to.name("LUA");
    to.name("functions");
    to.array(library.functions.len());
    for function in &library.functions {
        to.map(3);
        to.name("name");
        to.name(&function.name);
        to.name("description");
        to.value_or_null(function.description.as_deref());
        to.name("flags");
        to.set(function.flags.len());
        function.flags.iter().for_each(|flag| to.status(flag));
    }
    if with_code {
        to.name("library_code");
        to.bulk(&library.code.source);
    }
}

/// `FUNCTION STATS`
pub(super) fn stats(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    let server = Arc::clone(context.server);
    let present = async move {
        let libraries = server.libraries.present(&server).await?;
        Ok((libraries, server.scripts.running_function()))
    };
    later(context, present, |(libraries, running), to| {
        to.map(2);
        to.name("running_script");
        match running {
            Some((call, elapsed)) => write_call(&call, elapsed.as_millis() as i64, to),
            None => to.null(),
        }
        to.name("engines");
        to.map(1);
        to.name("LUA");
        to.map(2);
        to.name("libraries_count");
        to.integer(libraries.len() as i64);
        to.name("functions_count");
        to.integer(libraries.values().map(|library| library.functions.len() as i64).sum());
    })
}

fn write_call(call: &Call, elapsed_ms: i64, to: &mut Encoder<'_>) {
    let Program::Function { name, .. } = &call.program else { return to.null() };
    to.map(3);
    to.name("name");
    to.name(name);
    to.name("command");
    to.array(3 + call.names().len() + call.arguments.len());
    to.name("fcall");
    to.name(name);
    to.name(&call.names().len().to_string());
    call.names().iter().chain(&call.arguments).for_each(|text| to.bulk(text));
    to.name("duration_ms");
    to.integer(elapsed_ms);
}
