//! Handlers that report on and operate the cluster: its nodes, pools, healing and node CA.

pub(crate) mod damage;
pub(crate) mod events;
pub(crate) mod fault_map;
pub(crate) mod heal;
pub(crate) mod history;
pub(crate) mod info;
pub(crate) mod node_ca;
pub(crate) mod pools;
pub(crate) mod service;
pub(crate) mod standby;
pub(crate) mod tenants;
pub(crate) mod update;
