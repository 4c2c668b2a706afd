//! Members that leave and return, judged by a store that never forgets.
//!
//! A LAN has servers in an office, and laptops that move between it and other places. Every acknowledged write
//! also goes into the reference. When all have met, each replica must show what the reference shows, apart from the
//! differences that `docs/consistency.md` states. `stories_tests` has scripted histories, and `random_tests` draws them.

mod lan_tests;
mod random_tests;
mod reference_tests;
mod stories_tests;
