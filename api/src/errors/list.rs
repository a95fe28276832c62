//! A list of field errors with a maximum length. Without that limit, a request body of a megabyte could cause a hundred thousand errors.

use std::ops::Deref;

use super::FieldError;

/// The maximum number of errors in a response. A list stores one additional error, which shows that the list is truncated.
pub const MAX_ERRORS: usize = 100;

/// Errors in the order in which upstream finds them. Errors beyond [`MAX_ERRORS`] are dropped.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct FieldErrors(Vec<FieldError>);

impl FieldErrors {
    /// Creates an empty list.
    pub const fn new() -> Self {
        Self(Vec::new())
    }

    /// Adds an error, if there is room for it.
    pub fn push(&mut self, error: FieldError) {
        if self.0.len() <= MAX_ERRORS {
            self.0.push(error);
        }
    }

    /// Whether the list is truncated, because there were more than [`MAX_ERRORS`] errors.
    pub fn is_cut(&self) -> bool {
        self.0.len() > MAX_ERRORS
    }

    /// The errors to include in a response: the first [`MAX_ERRORS`].
    pub fn listed(&self) -> &[FieldError] {
        &self.0[..self.0.len().min(MAX_ERRORS)]
    }
}

impl Deref for FieldErrors {
    type Target = [FieldError];

    fn deref(&self) -> &[FieldError] {
        &self.0
    }
}

impl Extend<FieldError> for FieldErrors {
    fn extend<T: IntoIterator<Item = FieldError>>(&mut self, errors: T) {
        let room = (MAX_ERRORS + 1).saturating_sub(self.0.len());
        self.0.extend(errors.into_iter().take(room));
    }
}

impl FromIterator<FieldError> for FieldErrors {
    fn from_iter<T: IntoIterator<Item = FieldError>>(errors: T) -> Self {
        let mut list = Self::new();
        list.extend(errors);
        list
    }
}

impl IntoIterator for FieldErrors {
    type Item = FieldError;
    type IntoIter = std::vec::IntoIter<FieldError>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

impl<'a> IntoIterator for &'a FieldErrors {
    type Item = &'a FieldError;
    type IntoIter = std::slice::Iter<'a, FieldError>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.iter()
    }
}

impl From<FieldError> for FieldErrors {
    fn from(error: FieldError) -> Self {
        Self(vec![error])
    }
}

impl From<Vec<FieldError>> for FieldErrors {
    fn from(errors: Vec<FieldError>) -> Self {
        errors.into_iter().collect()
    }
}

impl<const N: usize> From<[FieldError; N]> for FieldErrors {
    fn from(errors: [FieldError; N]) -> Self {
        errors.into_iter().collect()
    }
}

impl PartialEq<Vec<FieldError>> for FieldErrors {
    fn eq(&self, other: &Vec<FieldError>) -> bool {
        self.0 == *other
    }
}

impl<const N: usize> PartialEq<[FieldError; N]> for FieldErrors {
    fn eq(&self, other: &[FieldError; N]) -> bool {
        self.0 == *other
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::errors::required;

    #[test]
    fn a_list_keeps_one_more_error_than_it_reports() {
        let make_errors = |count: usize| (0..count).map(|at| required(format!("f[{at}]"), ""));
        let mut list: FieldErrors = make_errors(MAX_ERRORS).collect();
        assert!(!list.is_cut());
        list.push(required("x", ""));
        list.push(required("y", ""));
        list.extend(make_errors(50));
        assert!(list.is_cut());
        assert_eq!((list.len(), list.listed().len()), (MAX_ERRORS + 1, MAX_ERRORS));
        // A truncated list is still marked as truncated after it is merged into another.
        let merged: FieldErrors = make_errors(1).chain(list).collect();
        assert!(merged.is_cut());
    }

    #[test]
    fn errors_beyond_the_limit_are_not_constructed() {
        let mut created = 0;
        let list: FieldErrors = (0..1_000_000)
            .map(|_| {
                created += 1;
                required("x", "")
            })
            .collect();
        assert!(list.is_cut());
        assert_eq!(created, MAX_ERRORS + 1);
    }
}
