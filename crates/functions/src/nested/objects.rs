//! `OBJECT_OF` and `OBJECT_UPDATE`. Flink's structured type is a ROW here: the name of its Java class has no meaning.

use arrow::array::{ArrayRef, AsArray, StructArray};
use arrow::datatypes::{DataType, Field, FieldRef, Fields};
use datafusion_common::{Result, internal_err, plan_err};
use datafusion_expr::{
    ColumnarValue, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use std::sync::Arc;

/// The metadata key of an attribute's name as it was typed. The field's own name is in lower case, as SQL looks it up.
const ATTRIBUTE: &str = "highwater.attribute";

pub(crate) fn all() -> Vec<Arc<ScalarUDF>> {
    let function = |updates| ObjectFunction { updates, signature: Signature::variadic_any(Volatility::Immutable) };
    [false, true].map(|updates| Arc::new(function(updates).into())).into()
}

/// The typed names of an object's attributes; None for the fields of another ROW.
pub(crate) fn attribute_names(fields: &Fields) -> Option<Vec<&str>> {
    fields.iter().map(|field| field.metadata().get(ATTRIBUTE).map(String::as_str)).collect()
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct ObjectFunction {
    /// True if the first argument is an object, false if it is the name of a class.
    updates: bool,
    signature: Signature,
}

impl ObjectFunction {
    /// A field for each pair of a name and a value after the first argument.
    fn attributes(&self, args: &ReturnFieldArgs) -> Result<Vec<Field>> {
        let mut fields: Vec<Field> = Vec::new();
        for at in (1..args.arg_fields.len()).step_by(2) {
            let name = args.scalar_arguments[at].and_then(|name| name.try_as_str().flatten());
            let (Some(name), Some(value)) = (name, args.arg_fields.get(at + 1)) else {
                return plan_err!(
                    "argument {} of {} must be a name in quotes, followed by its value",
                    at + 1,
                    self.name()
                );
            };
            if fields.iter().any(|field| *field.name() == name.to_lowercase()) {
                return plan_err!("{} has the field '{name}' twice: leave one out", self.name());
            }
            let field = Field::new(name.to_lowercase(), value.data_type().clone(), true);
            fields.push(field.with_metadata([(ATTRIBUTE.to_owned(), name.to_owned())]));
        }
        Ok(fields)
    }
}

impl ScalarUDFImpl for ObjectFunction {
    fn name(&self) -> &str {
        if self.updates { "object_update" } else { "object_of" }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        internal_err!("the type of an object depends on the names of its fields")
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs) -> Result<FieldRef> {
        let attributes = self.attributes(&args)?;
        let fields = match args.arg_fields.first().map(|first| first.data_type()) {
            Some(DataType::Struct(fields)) if self.updates => updated(fields, &attributes)?,
            Some(class) if !self.updates && class.is_string() => attributes.into(),
            _ if self.updates => {
                return plan_err!("object_update begins with an object: object_update(person, 'age', 43)");
            }
            _ => return plan_err!("object_of begins with the name of a class: object_of('Person', 'age', 42)"),
        };
        Ok(Arc::new(Field::new(self.name(), DataType::Struct(fields), args.arg_fields[0].is_nullable())))
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let DataType::Struct(fields) = call.return_type() else { return internal_err!("an object is a ROW") };
        let old = self.updates.then(|| call.args[0].to_array(call.number_rows)).transpose()?;
        let column = |(index, field): (usize, &FieldRef)| -> Result<ArrayRef> {
            match (call.args[1..].chunks(2).find(|pair| is_name_of(&pair[0], field)), &old) {
                (Some(pair), _) => pair[1].to_array(call.number_rows),
                (None, Some(old)) => Ok(Arc::clone(old.as_struct().column(index))),
                (None, None) => internal_err!("no value for field {}", field.name()),
            }
        };
        let columns = fields.iter().enumerate().map(column).collect::<Result<_>>()?;
        let nulls = old.and_then(|old| old.logical_nulls());
        Ok(ColumnarValue::Array(Arc::new(StructArray::try_new_with_length(
            fields.clone(),
            columns,
            nulls,
            call.number_rows,
        )?)))
    }
}

fn is_name_of(name: &ColumnarValue, field: &Field) -> bool {
    matches!(name, ColumnarValue::Scalar(name) if name.to_string().to_lowercase() == *field.name())
}

/// `fields` with the types of the `attributes` that replace them.
fn updated(fields: &Fields, attributes: &[Field]) -> Result<Fields> {
    let mut updated = fields.to_vec();
    for attribute in attributes {
        let Some((index, old)) = fields.find(attribute.name()) else {
            let names: Vec<&str> = fields.iter().map(|field| field.name().as_str()).collect();
            return plan_err!("the object has no field '{}': its fields are {}", attribute.name(), names.join(", "));
        };
        updated[index] = Arc::new(attribute.clone().with_metadata(old.metadata().clone()));
    }
    Ok(updated.into())
}
