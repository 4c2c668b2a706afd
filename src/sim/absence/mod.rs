//! Members that leave and return, judged by a store that never forgets.
//!
//! A `lan` has servers in an office, and laptops that move between it and other places. Every acknowledged write
//! also goes into the `reference`. When all have met, each replica must show what the reference shows, apart from the
//! differences that `docs/consistency.md` states. `stories` has scripted histories, and `random` draws them.

mod lan;
mod random;
mod reference;
mod stories;
