//! Scenarios that stop nodes or change the installation of Druid. Each needs the dev cluster alone.

mod authority;
mod gardener;
mod gate;
mod interruptions;
mod lagging_api;
mod lost_node;
mod undecodable;
