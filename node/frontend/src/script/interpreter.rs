//! One Lua state, which runs one script or function at a time.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use mlua::chunk::ChunkMode;
use mlua::{Function, HookTriggers, IntoLuaMulti, Lua, LuaOptions, StdLib, Table, Value, VmState};

use super::result::from_lua;
use super::run::{LIBRARY, MEMORY_BYTES_MAX, NOT_ENOUGH, Run, SCRIPT, Watch, ended, note_error, raise_reply};
use super::{Commands, Habits, Reply, Void, native, stack};

/// Memory with which an interpreter is kept for further scripts, in bytes.
const MEMORY_KEPT_MAX: usize = 8 << 20;
/// Room for the garbage that the collector lets a small interpreter have.
const GARBAGE_BYTES: usize = 1 << 20;
/// Instructions between two checks of the time: few, because one instruction may compare or copy megabytes.
const CHECK_INSTRUCTIONS: u32 = 200;
/// Compiled scripts, and loaded libraries, that an interpreter keeps.
const COMPILED_MAX: usize = 500;

/// Code of a client: a script or a library, and its SHA-1 digest in 40 hexadecimal digits.
#[derive(Clone, Debug)]
pub(crate) struct Script {
    pub(crate) sha: Arc<str>,
    pub(crate) source: Bytes,
    pub(crate) habits: Arc<Habits>,
}

impl Script {
    pub(crate) fn new(source: Bytes) -> Self {
        Self { sha: native::sha1hex(&source).into(), source, habits: Arc::default() }
    }
}

/// Code with keys and arguments.
#[derive(Clone, Debug)]
pub(crate) enum Program {
    /// A script.
    Script(Script),
    /// A function of a library.
    Function { library: Script, name: Arc<str> },
}

impl Program {
    /// Returns the script, or the library of the function.
    pub(crate) fn code(&self) -> &Script {
        match self {
            Self::Script(code) | Self::Function { library: code, .. } => code,
        }
    }
}

/// A function of a library, as its code registers it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Registered {
    pub(crate) name: Arc<str>,
    pub(crate) description: Option<Bytes>,
    pub(crate) flags: Vec<String>,
}

impl Registered {
    /// Returns whether the function may call only commands that read.
    pub(crate) fn only_reads(&self) -> bool {
        self.flags.iter().any(|flag| flag == "no-writes")
    }
}

/// Text of an error that code raised, and its place.
type Problem = (String, Option<String>);

/// A Lua state with Redis's environment.
pub(crate) struct Interpreter {
    lua: Lua,
    /// Functions of the prelude, which run a script, load a library, and call a function of one.
    run: Function,
    load: Function,
    call: Function,
    /// The global variables of scripts.
    globals: Table,
    compiled: BTreeMap<Arc<str>, Function>,
    /// The functions of libraries by digest.
    libraries: BTreeMap<Arc<str>, Table>,
}

impl Interpreter {
    /// Creates an interpreter. `version` is the version of Redis that scripts see.
    ///
    /// # Errors
    /// There is not enough memory.
    pub(crate) fn new(version: &str) -> mlua::Result<Self> {
        let libraries = StdLib::TABLE | StdLib::STRING | StdLib::MATH;
        let lua = Lua::new_with(libraries, LuaOptions::new())?;
        lua.set_memory_limit(MEMORY_BYTES_MAX)?;
        let native = native::table(&lua, version)?;
        let prelude = lua.load(include_str!("prelude.lua")).set_name("=prelude");
        let (run, load, call, globals) = prelude.call(native)?;
        Ok(Self { lua, run, load, call, globals, compiled: BTreeMap::new(), libraries: BTreeMap::new() })
    }

    /// Compiles a script, unless it has been compiled before.
    ///
    /// # Errors
    /// Redis's error for a script that is not valid Lua.
    pub(crate) fn compile(&mut self, script: &Script) -> Result<Function, Void> {
        if let Some(known) = self.compiled.get(&script.sha) {
            return Ok(known.clone());
        }
        let compiled = self
            .parse(script, SCRIPT)
            .map_err(|text| Void(format!("ERR Error compiling script (new function): {text}")))?;
        compiled.set_environment(self.globals.clone()).map_err(|error| failed(&error))?;
        if self.compiled.len() >= COMPILED_MAX {
            self.compiled.clear();
        }
        self.compiled.insert(Arc::clone(&script.sha), compiled.clone());
        Ok(compiled)
    }

    /// Returns code as a function, or the reason why it is not valid Lua. `name`: that of the code in errors.
    fn parse(&self, code: &Script, name: &str) -> Result<Function, String> {
        // The first line may name the language; the numbers of the others stay.
        let first = if code.source.starts_with(b"#!") {
            code.source.iter().position(|b| *b == b'\n')
        } else {
            Some(0)
        };
        let source = first.and_then(|first| code.source.get(first..)).unwrap_or_default();
        let chunk = self.lua.load(source).set_name(format!("@{name}")).set_mode(ChunkMode::Text);
        chunk.into_function().map_err(|error| match &error {
            mlua::Error::SyntaxError { message, .. } => message.clone(),
            other => other.to_string(),
        })
    }

    /// Runs the code of a library, unless it has run before. Returns the functions that it registers.
    ///
    /// # Errors
    /// Redis's error for a library that is not valid, or `watch` ended it.
    pub(crate) fn load(&mut self, library: &Script, watch: &Arc<Watch>) -> Result<Vec<Registered>, Void> {
        let functions = self.functions(library, watch).map_err(|void| match watch.ended() {
            Some(_) => Void("ERR Error registering functions: ERR FUNCTION LOAD timeout".to_owned()),
            None => void,
        })?;
        let registered = functions.sequence_values::<Table>().map(|properties| {
            let properties = properties?;
            let description: Option<mlua::LuaString> = properties.get("description")?;
            let name: String = properties.get("name")?;
            Ok(Registered {
                name: name.into(),
                description: description.map(|text| Bytes::copy_from_slice(&text.as_bytes())),
                flags: properties.get::<Table>("flags")?.sequence_values().collect::<mlua::Result<_>>()?,
            })
        });
        registered.collect::<mlua::Result<_>>().map_err(|error| failed(&error))
    }

    fn functions(&mut self, library: &Script, watch: &Arc<Watch>) -> Result<Table, Void> {
        if let Some(known) = self.libraries.get(&library.sha) {
            return Ok(known.clone());
        }
        let code = self
            .parse(library, LIBRARY)
            .map_err(|text| Void(format!("ERR Error compiling function: {text}")))?;
        let loaded = self.attempt(&self.load, code, (&mut None, usize::MAX), watch, Ok)?;
        let functions = match loaded.map_err(|(text, _)| text) {
            Ok(Value::Table(functions)) => functions,
            Ok(other) => return Err(Void(format!("ERR cannot load the library: {}", other.type_name()))),
            Err(text) => return Err(Void(format!("ERR Error registering functions: {text}"))),
        };
        if self.libraries.len() >= COMPILED_MAX {
            self.libraries.clear();
        }
        self.libraries.insert(Arc::clone(&library.sha), functions.clone());
        Ok(functions)
    }

    /// Runs a program with its keys and arguments. Returns its reply, which is an error if it raised one.
    ///
    /// # Errors
    /// The program is not valid, or `watch` ended it: its commands must have no effect.
    pub(crate) fn run(
        &mut self,
        program: &Program,
        (keys, arguments): (&[Bytes], &[Bytes]),
        commands: Box<dyn Commands>,
        watch: &Arc<Watch>,
    ) -> Result<Reply, Void> {
        let (code, name) = match program {
            Program::Script(script) => (self.compile(script)?, &script.sha),
            Program::Function { library, name } => {
                let function = self.functions(library, watch)?.raw_get(&**name);
                (function.map_err(|error| failed(&error))?, name)
            }
        };
        let how = if matches!(program, Program::Script(_)) { &self.run } else { &self.call };
        // The limit on requests bounds the arguments.
        self.lua.set_memory_limit(0).map_err(|error| failed(&error))?;
        let lists = stack::lists(&self.lua, &[keys, arguments], watch);
        let used = self.lua.used_memory();
        let granted = usize::try_from(commands.memory_bytes()).unwrap_or(usize::MAX);
        let granted = granted.saturating_add(used + used.min(GARBAGE_BYTES));
        self.lua.set_memory_limit(MEMORY_BYTES_MAX.min(granted)).map_err(|error| failed(&error))?;
        watch.ended().map_or(Ok(()), |why| Err(Void(why.to_owned())))?;
        let arguments =
            lists.map(|(keys, arguments)| (code, keys, arguments)).map_err(|error| failed(&error))?;
        let mut commands = Some(commands);
        let ended = self
            .attempt(how, arguments, (&mut commands, granted), watch, |value| from_lua(&self.lua, &value));
        self.lua.set_memory_limit(MEMORY_BYTES_MAX).map_err(|error| failed(&error))?;
        let ended = ended?;
        // Redis has no such limit, so programs do not expect that only the writes before it take effect.
        if let Err((text, _)) = &ended
            && text.ends_with(NOT_ENOUGH)
        {
            return Err(Void(format!("{text}; nothing was changed")));
        }
        let reply = ended.unwrap_or_else(|(text, place)| {
            let place = place.map(|place| format!(" script: {name}, on @{place}."));
            Reply::error(text + &place.unwrap_or_default())
        });
        commands.iter_mut().for_each(|commands| commands.end(&reply));
        Ok(reply)
    }

    /// Returns the global variables of scripts.
    #[cfg(any(test, feature = "internals"))]
    pub(super) fn globals(&self) -> &Table {
        &self.globals
    }

    /// Returns whether the interpreter holds much memory: a new one costs less than to keep it.
    pub(crate) fn is_large(&self) -> bool {
        self.lua.used_memory() > MEMORY_KEPT_MAX
    }

    /// Calls a function of the prelude. Returns the converted result of the client's code, or the error that
    /// it raised.
    ///
    /// # Errors
    /// There was not enough memory, or `watch` ended the call.
    fn attempt<T>(
        &self,
        function: &Function,
        arguments: impl IntoLuaMulti,
        (commands, granted): (&mut Option<Box<dyn Commands>>, usize),
        watch: &Arc<Watch>,
        convert: impl FnOnce(Value) -> Result<T, Void>,
    ) -> Result<Result<T, Problem>, Void> {
        self.lua.set_app_data(Run::new(commands.take(), watch, granted));
        let result = match set_hook(&self.lua, CHECK_INSTRUCTIONS).and_then(|()| function.call(arguments)) {
            Ok((true, value)) => convert(value).map(Ok),
            Ok((false, value)) => problem(value).map(Err).map_err(|error| failed(&error)),
            Err(error) => Err(failed(&error)),
        };
        if let Err(Void(text)) | Ok(Err((text, _))) = &result {
            note_error(&self.lua, text.as_bytes());
        }
        *commands = self.lua.remove_app_data::<Run>().and_then(|run| run.commands);
        watch.ended().map_or(result, |why| Err(Void(why.to_owned())))
    }
}

fn problem(raised: Value) -> mlua::Result<Problem> {
    match raised {
        Value::Table(problem) => {
            let text: mlua::LuaString = problem.get("err")?;
            Ok((text.to_string_lossy(), problem.get("place")?))
        }
        // Without memory Lua cannot describe the error.
        other => Ok((format!("ERR {}", other.to_string()?), None)),
    }
}

fn failed(error: &mlua::Error) -> Void {
    Void(format!("ERR Error running script: {error}"))
}

/// Checks the time at intervals of so many instructions. Once it has passed, every instruction fails, so that
/// no script can catch the error and continue.
fn set_hook(lua: &Lua, instructions: u32) -> mlua::Result<()> {
    lua.set_global_hook(HookTriggers::new().every_nth_instruction(instructions), |lua, _| {
        let Some(why) = ended(lua) else { return Ok(VmState::Continue) };
        // Each time, because each coroutine has an interval of its own.
        set_hook(lua, 1)?;
        Err(raise_reply(why))
    })
}
