//! The `quorumor` program: hands the command line to [`quorumor::cli`].

/// Lua frees thousands of small objects at a time. That fragments the C library's heap, and slows every allocation.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    quorumor::cli::main()
}
