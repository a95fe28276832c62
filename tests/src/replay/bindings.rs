//! Binds values to names. In requests and in expected responses, a *reference* such as `${k}` is replaced with the value bound to `k`.

use std::collections::BTreeMap;

use serde_json::Value;

/// Names and the values bound to them.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Bindings(BTreeMap<String, Value>);

/// A reference to a name that is not bound.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("nothing is bound to {0:?}")]
pub struct Unbound(pub String);

impl Bindings {
    /// Binds a value to a name. If the name is already bound to a different value, keeps that old value and returns it as the error.
    pub fn bind(&mut self, name: &str, value: &Value) -> Result<(), Value> {
        match self.0.get(name) {
            Some(bound) if bound == value => Ok(()),
            Some(bound) => Err(bound.clone()),
            None => {
                self.0.insert(name.to_owned(), value.clone());
                Ok(())
            }
        }
    }

    /// Binds a value to a name, replacing any previous value.
    pub fn set(&mut self, name: &str, value: Value) {
        self.0.insert(name.to_owned(), value);
    }

    /// The value of a name.
    pub fn get(&self, name: &str) -> Option<&Value> {
        self.0.get(name)
    }

    /// Substitutes the references in a string. If the whole string is one reference, the value keeps its JSON type.
    pub fn substitute_typed(&self, text: &str) -> Result<Value, Unbound> {
        if let Some(name) = sole_reference(text) {
            return self.value(name).cloned();
        }
        Ok(Value::String(self.substitute_as_text(text)?))
    }

    /// Substitutes the references in a string, always as text.
    pub fn substitute_as_text(&self, text: &str) -> Result<String, Unbound> {
        let mut out = String::with_capacity(text.len());
        let mut rest = text;
        while let Some((before, name, after)) = next_reference(rest) {
            out.push_str(before);
            match self.value(name)? {
                Value::String(value) => out.push_str(value),
                value => out.push_str(&value.to_string()),
            }
            rest = after;
        }
        out.push_str(rest);
        Ok(out)
    }

    /// Substitutes the references in all strings of a body.
    pub fn substitute_in_json(&self, body: &Value) -> Result<Value, Unbound> {
        Ok(match body {
            Value::String(text) => self.substitute_typed(text)?,
            Value::Array(list) => Value::Array(
                list.iter().map(|value| self.substitute_in_json(value)).collect::<Result<_, _>>()?,
            ),
            Value::Object(map) => Value::Object(
                map.iter()
                    .map(|(key, value)| Ok((self.substitute_as_text(key)?, self.substitute_in_json(value)?)))
                    .collect::<Result<_, Unbound>>()?,
            ),
            value => value.clone(),
        })
    }

    fn value(&self, name: &str) -> Result<&Value, Unbound> {
        self.0.get(name).ok_or_else(|| Unbound(name.to_owned()))
    }
}

/// Whether a string has a reference in it.
pub fn has_reference(text: &str) -> bool {
    next_reference(text).is_some()
}

fn sole_reference(text: &str) -> Option<&str> {
    match next_reference(text)? {
        ("", name, "") => Some(name),
        _ => None,
    }
}

/// Finds the first reference, and returns the text before it, its name, and the text after it.
fn next_reference(text: &str) -> Option<(&str, &str, &str)> {
    let (before, rest) = text.split_once("${")?;
    let (name, after) = rest.split_once('}')?;
    Some((before, name, after))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_reference_keeps_its_json_type_only_if_it_is_the_whole_string() {
        let mut bindings = Bindings::default();
        bindings.bind("port", &json!(30080)).unwrap();
        bindings.bind("ip", &json!("10.96.0.9")).unwrap();
        let body = json!({"nodePort": "${port}", "text": "port ${port} of ${ip}.", "list": ["${ip}", 1], "plain": "a$b"});
        assert_eq!(
            bindings.substitute_in_json(&body).unwrap(),
            json!({"nodePort": 30080, "text": "port 30080 of 10.96.0.9.", "list": ["10.96.0.9", 1], "plain": "a$b"})
        );
        assert_eq!(bindings.substitute_as_text("/a/${ip}?x=${port}").unwrap(), "/a/10.96.0.9?x=30080");
        assert_eq!(bindings.substitute_typed("${no}"), Err(Unbound("no".into())));
    }

    #[test]
    fn a_name_keeps_its_first_value() {
        let mut bindings = Bindings::default();
        bindings.bind("a", &json!("1")).unwrap();
        assert_eq!(bindings.bind("a", &json!("1")), Ok(()));
        assert_eq!(bindings.bind("a", &json!(1)), Err(json!("1")));
        assert_eq!(bindings.get("a"), Some(&json!("1")));
    }
}
