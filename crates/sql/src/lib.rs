//! The lexer and the statement classifier for MySQL's SQL, and the quoting of names and strings.
//!
//! The proxy, the feed, online schema changes and the binlog parsers all read SQL through
//! [`SqlTokenizer`], so they agree on where a comment, a string or a statement ends. There is no
//! parser: each caller matches the few token sequences that it needs.
//!
//! # Invariants
//! - No input causes a panic, and tokenizing takes linear time.
//! - Tokens borrow from the text. Tokenizing and classifying allocate nothing.
//! - If a server accepts a statement, and the [`SqlDialect`] describes that server and its session,
//!   strings, names, numbers and comments end where they do in the server's lexer
//!   (`sql/sql_lex.cc`). Nothing is validated: text that a server rejects yields tokens too.

mod auto_increment;
mod dialect;
mod expression_setting;
mod kind;
mod lexer;
mod like;
mod lists;
mod literals;
mod quoting;
mod system_schemas;
mod token;

pub use auto_increment::defines_auto_increment;
pub use dialect::{ClientCharset, ServerVersion, SqlDialect};
pub use expression_setting::{ExpressionSetting, TIME_ZONE_VARIABLE};
pub use kind::{DdlTarget, StatementKind};
pub use lexer::SqlTokenizer;
pub use like::matches_like;
pub use lists::{split_at_commas, split_list, split_parenthesized, split_statements, statements};
pub use literals::without_literals;
pub use quoting::{quote, quote_name, unquote};
pub use system_schemas::{SYSTEM_SCHEMAS, is_system_schema};
pub use token::{SqlToken, contains_ignore_case};
