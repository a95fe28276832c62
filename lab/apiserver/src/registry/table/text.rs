//! Tables as kubectl prints them on a terminal.

use jiff::Timestamp;
use serde_json::Value;

use super::table_of;

/// Returns the text that `kubectl get` prints for these objects, including the header and the final line break. `wide` adds the
/// columns of `-o wide`. The text is empty if there are no objects.
pub fn text_table(kind: &str, objects: &[Value], wide: bool, now: Timestamp) -> String {
    if objects.is_empty() {
        return String::new();
    }
    let table = table_of(kind);
    let columns: Vec<(usize, String)> = (table.columns)()
        .iter()
        .enumerate()
        .filter(|(_, column)| wide || column.priority == 0)
        .map(|(index, column)| (index, column.name.to_uppercase()))
        .collect();
    let mut lines: Vec<Vec<String>> = vec![columns.iter().map(|(_, name)| name.clone()).collect()];
    for object in objects {
        let row = (table.row)(object, now);
        lines.push(columns.iter().map(|(index, _)| row.cells.get(*index).map_or_default(cell)).collect());
    }
    // A column is at least six characters wide, including the three spaces that separate it from the next.
    let widths: Vec<usize> = (0..columns.len())
        .map(|index| lines.iter().map(|line| line[index].chars().count()).max().unwrap_or_default() + 3)
        .map(|width| width.max(6))
        .collect();
    let mut out = String::new();
    for line in &lines {
        for (index, cell) in line.iter().enumerate() {
            out.push_str(cell);
            if index + 1 < line.len() {
                out.extend(std::iter::repeat_n(' ', widths[index] - cell.chars().count()));
            }
        }
        out.push('\n');
    }
    out
}

fn cell(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn columns_are_aligned() {
        let service = |name: &str, address: &str| {
            json!({
                "metadata": {"name": name, "creationTimestamp": "1969-12-31T23:59:55Z"},
                "spec": {"type": "ClusterIP", "clusterIPs": [address], "ports": [{"port": 80, "protocol": "TCP"}]},
            })
        };
        let objects = [service("hello", "10.105.101.118"), service("hello-headless", "None")];
        assert_eq!(
            text_table("Service", &objects, false, Timestamp::UNIX_EPOCH),
            "NAME             TYPE        CLUSTER-IP       EXTERNAL-IP   PORT(S)   AGE\n\
             hello            ClusterIP   10.105.101.118   <none>        80/TCP    5s\n\
             hello-headless   ClusterIP   None             <none>        80/TCP    5s\n"
        );
        assert_eq!(text_table("Service", &[], false, Timestamp::UNIX_EPOCH), "");
    }
}
