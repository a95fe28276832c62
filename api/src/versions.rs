//! Uniform access to fields whose types differ between Kubernetes versions. A program selects its version with a feature of `k8s-openapi`.

/// A list that some versions declare as required, and others as optional, such as `EndpointSlice.endpoints`.
pub(crate) trait List<T> {
    /// Returns the items, or an empty slice if the list is absent.
    fn items(&self) -> &[T];

    fn items_mut(&mut self) -> &mut [T];
}

impl<T> List<T> for Vec<T> {
    fn items(&self) -> &[T] {
        self
    }

    fn items_mut(&mut self) -> &mut [T] {
        self
    }
}

impl<T> List<T> for Option<Vec<T>> {
    fn items(&self) -> &[T] {
        self.as_deref().unwrap_or_default()
    }

    fn items_mut(&mut self) -> &mut [T] {
        self.as_deref_mut().unwrap_or_default()
    }
}
