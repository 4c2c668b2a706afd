//! Serves FaceTwit and its dashboard on one port: for one cluster, or for a class with a cluster per room.
//!
//! - `site`: one cluster's FaceTwit page and dashboard.
//! - `room`: a site with a code and limits. `rooms`: the list of them.
//! - `routes`: the lobby, the teacher's page, and the way to each room.

mod room;
mod rooms;
mod routes;
mod site;

pub(crate) use rooms::Limits;
pub(crate) use routes::Class;
pub(crate) use site::Site;
