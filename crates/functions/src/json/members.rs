//! An index of the members of a column of JSON objects, so that several paths into one text cost one scan.

use arrow::array::{Array, ArrayRef, AsArray};
use highwater_format::json_scan::field_order::FieldOrder;
use highwater_format::json_scan::{Scanner, unquoted};
use std::cell::RefCell;
use std::collections::HashMap;
use std::ops::Range;
use std::rc::Rc;
use std::sync::{Arc, Weak};

type Indexed = (Weak<dyn Array>, Rc<Members>);

thread_local! {
    /// The column that this worker has indexed last. The calls of one SELECT are evaluated one after the other, over the same column.
    static LAST: RefCell<Option<Indexed>> = const { RefCell::new(None) };
}

/// The outermost members of each document.
#[derive(Default)]
pub(super) struct Members {
    numbers: HashMap<String, u32>,
    /// The number of each member's name, and the bytes of its value in its document.
    members: Vec<(Option<u32>, Range<u32>)>,
    /// The `members` of each document; None if it is not one object.
    documents: Vec<Option<Range<usize>>>,
}

impl Members {
    pub fn of(documents: &ArrayRef) -> Rc<Members> {
        LAST.with_borrow_mut(|last| match last {
            // the weak reference keeps another column from getting the same address
            Some((column, members)) if std::ptr::addr_eq(column.as_ptr(), Arc::as_ptr(documents)) => Rc::clone(members),
            _ => Rc::clone(&last.insert((Arc::downgrade(documents), Rc::new(Members::scan(documents)))).1),
        })
    }

    fn scan(documents: &ArrayRef) -> Members {
        let (mut index, mut order) = (Members::default(), FieldOrder::default());
        let documents = documents.as_string::<i32>();
        let offsets = documents.value_offsets();
        let all = &documents.value_data()[offsets[0] as usize..offsets[documents.len()] as usize];
        let all = str::from_utf8(all).expect("a column of texts is UTF-8");
        for (document, start) in documents.iter().zip(offsets) {
            let (document, first) = (document.unwrap_or_default(), index.members.len());
            let padded = if document.ends_with('}') { &all[(start - offsets[0]) as usize..] } else { document };
            let number_of = |name: &str| {
                let next = index.numbers.len() as u32;
                Some(*index.numbers.entry(unquoted(name).ok()?.into_owned()).or_insert(next))
            };
            let add = |number, value: &str| {
                let start = (value.as_ptr().addr() - document.as_ptr().addr()) as u32;
                index.members.push((number, start..start + value.len() as u32));
            };
            let mut scanner = Scanner::new(padded);
            let is_object = scanner.peek() == Some(b'{') && scanner.object_in(&mut order, number_of, add).is_ok();
            index.documents.push((is_object && scanner.ends_at(document.len())).then_some(first..index.members.len()));
        }
        index
    }

    /// The number of `name`; None if no document has such a member.
    pub fn number(&self, name: &str) -> Option<u32> {
        self.numbers.get(name).copied()
    }

    /// True if the document in `row` is one object.
    pub fn is_object(&self, row: usize) -> bool {
        self.documents[row].is_some()
    }

    /// The last member with the name `number` of `document`, which is in `row`.
    pub fn member<'a>(&self, row: usize, document: &'a str, number: u32) -> Option<&'a str> {
        let (_, value) = self.members[self.documents[row].clone()?].iter().rfind(|(own, _)| *own == Some(number))?;
        Some(&document[value.start as usize..value.end as usize])
    }
}
