//! Reports how a run ended: in chats, emails and pull requests, and as traces for a collector.
//!
//! | file | concern |
//! |---|---|
//! | `message` | the service-independent message about a run |
//! | `text_limits` | truncates texts to a service's limits, and defuses mentions |
//! | `slack`, `discord`, `mail` | the message in each service's format |
//! | `send` | sends it over HTTP, retrying when that is safe |
//! | `review_comment` | finds and writes the harness's comment on a GitHub pull request or GitLab merge request |
//! | `collector` | finds the collector for traces, and sends them |
//! | `protobuf` | encodes traces and decodes responses, for collectors that do not accept JSON |
//! | `language_model` | a language model's guess at a cause |
//!
//! Architecture invariant: the texts of a run come from its guests. Every service receives them as plain text that
//! cannot mention anyone. Only `send`, `review_comment`, `collector` and `language_model` do I/O. Their errors never
//! include a URL, because anyone who knows a webhook's URL can post to it.

mod collector;
mod discord;
mod language_model;
mod mail;
mod message;
mod protobuf;
mod review_comment;
mod send;
mod slack;
#[cfg(test)]
mod tests;
mod text_limits;

pub use collector::{Collector, CollectorError};
pub use discord::discord;
pub use language_model::{Guess, Model, ModelError};
pub use mail::mail;
pub use message::Message;
pub use review_comment::{PlaceError, ReviewComment};
pub use send::{RetryConfig, SendError, Target, send};
pub use slack::slack;
