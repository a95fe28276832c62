//! Uses the product as a person does: through kubectl, a guide's commands or a browser.

pub mod browser;
pub mod guide;
pub mod kubectl;
pub mod transcript;
pub mod user;
pub mod zsh;
