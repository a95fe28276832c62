//! `announce` with real packets, next to load-balancer-controller. The numbers are those of the cases from user reports.

mod conditions;
mod connections;
mod experiment;
mod failures;
mod forwarding;
mod hosts;
mod lan;
mod migration;
mod moves;
mod owners;
mod ranks;
mod site;
