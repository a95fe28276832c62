//! Builds `Table` responses for kubectl. Each kind defines its own columns and computes its own rows.

use serde_json::{Map, Value, json};

use service_api::errors;

use crate::registry::error::ApiError;
use crate::registry::resource_info::ResourceInfo;
use crate::registry::table::{Row, Table};

use super::encode::partial;

/// How much of the object a row includes (`includeObject`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Include {
    /// The row includes no part of the object.
    None,
    /// The row includes the object's metadata.
    #[default]
    Metadata,
    /// The row includes the whole object.
    Object,
}

impl Include {
    /// Parses the parameter. An unknown value results in a 400.
    pub(crate) fn parse(text: &str) -> Result<Self, ApiError> {
        match text {
            "" | "Metadata" => Ok(Self::Metadata),
            "None" => Ok(Self::None),
            "Object" => Ok(Self::Object),
            other => {
                let detail = "must be 'Metadata', 'Object', 'None', or empty";
                let error = errors::invalid("includeObject", other, detail);
                Err(ApiError::bad_request(format!("Unable to convert to Table as requested: {error}")))
            }
        }
    }
}

/// The columns of a kind.
pub(crate) fn columns(table: &Table) -> Value {
    json!((table.columns)())
}

/// Returns a table with these rows. If `with_columns` is false, the column definitions are omitted. A watch sends the definitions only in
/// its first event.
pub(crate) fn table(
    info: &ResourceInfo,
    metadata: &Value,
    rows: &[Value],
    with_columns: bool,
    version: &str,
) -> Value {
    let columns = if with_columns { columns(info.table) } else { json!([]) };
    json!({
        "kind": "Table", "apiVersion": version, "metadata": metadata,
        "columnDefinitions": columns, "rows": rows,
    })
}

/// The row of an object.
pub(crate) fn row(printed: Row, object: Value, include: Include, version: &str) -> Value {
    let mut out = Map::new();
    out.insert("cells".to_owned(), Value::Array(printed.cells));
    if !printed.conditions.is_empty() {
        out.insert("conditions".to_owned(), Value::Array(printed.conditions));
    }
    let included = match include {
        Include::None => Value::Null,
        Include::Metadata => partial(&object, version),
        Include::Object => object,
    };
    out.insert("object".to_owned(), included);
    Value::Object(out)
}
