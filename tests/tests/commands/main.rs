//! Tests the commands that read a cluster or files. The *lab* is this project's embedded API server.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod check;
mod check_repository;
mod connection;
mod crd_reference;
mod demo;
mod explain;
mod guides;
mod input;
mod links;
mod logs;
mod optional_controllers;
mod pending;
mod ranges;
mod release;
mod simulate;
mod simulate_on_lab;
mod start_up;
mod verify;
mod yaml;
