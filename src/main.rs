//! The `quorumor` program: hands the command line to [`quorumor::cli`].

/// Replaces the C library's allocator. Lua frees thousands of small objects at a time, which fragments that allocator's
/// heap and slows every later allocation.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// How long freed memory stays resident before mimalloc *purges* it, that is, returns it to the system. With the
/// default of 1 s, the buffers of one burst of traffic are still resident when the next begins.
const PURGE_DELAY_MILLISECONDS: std::ffi::c_long = 30;

/// How often a purge is forced. mimalloc applies the purge delay late, and never in an idle node. With large values, an
/// interval of 5 s raised peak memory by 40 MB.
const PURGE_INTERVAL: std::time::Duration = std::time::Duration::from_millis(500);

fn main() -> std::process::ExitCode {
    if std::env::var_os("MIMALLOC_PURGE_DELAY").is_none() {
        mimalloc::option_set(mimalloc::sys::mi_option_purge_delay, PURGE_DELAY_MILLISECONDS);
    }
    // If the thread cannot start, freed memory merely returns to the system later.
    let _ = std::thread::Builder::new().name("purge".to_owned()).spawn(keep_purging);
    quorumor::cli::main()
}

fn keep_purging() {
    loop {
        std::thread::sleep(PURGE_INTERVAL);
        let force = true;
        mimalloc::collect(force);
    }
}
