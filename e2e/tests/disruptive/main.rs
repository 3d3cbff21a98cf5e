//! Scenarios that stop nodes or change the installation of Druid. Each needs the dev cluster alone.

mod gardener;
mod gate;
mod lost_node;
mod undecodable;
