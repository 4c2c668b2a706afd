//! Serves FaceTwit and its dashboard on one port: for one cluster, or for a class in which each group of students has a
//! *room* with its own cluster.
//!
//! - `site`: one cluster's FaceTwit page and dashboard.
//! - `room`: a site with an access code and resource limits.
//! - `rooms`: the list of open rooms.
//! - `routes`: the lobby, the teacher's page, and the routing to each room.

mod room;
mod rooms;
mod routes;
mod site;

pub(crate) use rooms::Limits;
pub(crate) use routes::Class;
pub(crate) use site::Site;
