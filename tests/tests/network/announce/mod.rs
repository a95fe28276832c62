//! Tests the `announce` command, which answers ARP and NDP requests for load balancer addresses. The tests use real packets and a running
//! load-balancer-controller.

mod conditions;
mod connections;
mod experiment;
mod failures;
mod forwarding;
mod hosts;
mod lan;
mod loops;
mod migration;
mod moves;
mod owners;
mod ranks;
mod saved_rules;
mod site;
