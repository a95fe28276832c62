//! Tests `announce` with real packets, together with load-balancer-controller. The numbers in test names such as `case_08` identify cases
//! from user reports.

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
