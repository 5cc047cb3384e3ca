//! `caskd`: one Caskade node. All of it is in the library, so that it is compiled once.

use caskade_base::pool::audit::Audited;

#[global_allocator]
static ALLOCATOR: Audited<mimalloc::MiMalloc> = Audited(mimalloc::MiMalloc);

fn main() -> std::process::ExitCode {
    caskade_node::program::main_with_version(caskade_version::with_commit!())
}
