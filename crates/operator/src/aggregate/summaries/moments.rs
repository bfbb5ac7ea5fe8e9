//! Variances, covariances and regressions, from exact sums of values and of their products.
//!
//! The difference n·Σxy − Σx·Σy is exact, too, so it does not suffer from cancellation, and is 0 for equal values.

use crate::float_sum::ExactFloatSum;
use highwater_plan::expr::Statistic;

/// The sums of one or two operands, followed by those of their products.
pub struct Moments(Box<[ExactFloatSum]>);

impl Moments {
    pub fn new(operands: usize) -> Self {
        Moments(std::iter::repeat_with(ExactFloatSum::default).take(if operands == 1 { 2 } else { 5 }).collect())
    }

    /// Adds `weight` copies of row `row` of `columns`.
    pub fn add(&mut self, columns: &[&[f64]], row: usize, weight: i64) {
        let (sums, products) = self.0.split_at_mut(columns.len());
        for (one, column) in columns.iter().enumerate() {
            sums[one].add_copies(column[row], weight);
            for (other, factors) in columns.iter().enumerate().skip(one) {
                products[one + other].add_product(column[row], factors[row], weight);
            }
        }
    }

    /// The value of `statistic` over `count` rows.
    pub fn evaluate(&self, statistic: Statistic, count: i64) -> Option<f64> {
        let (sums, products) = self.0.split_at(self.0.len() / 2);
        let n = count as f64;
        let mean = |operand: usize| sums[operand].rounded() / n;
        // n² times the covariance
        let spread = |one: usize, other: usize| {
            let spread = products[one + other].scaled_minus_product(n, &sums[one], &sums[other]);
            // squares that underflow can leave a variance below 0
            if one == other && spread < 0.0 { 0.0 } else { spread }
        };
        let nonzero_spread = |operand: usize| Some(spread(operand, operand)).filter(|of| count > 1 && *of != 0.0);
        let covariance = |divisor: f64| (divisor > 0.0).then(|| spread(0, sums.len() - 1) / (n * divisor));
        let slope = || Some(spread(0, 1) / nonzero_spread(1)?);
        match statistic {
            _ if count == 0 => None,
            Statistic::PopulationCovariance => covariance(n),
            Statistic::SampleCovariance => covariance(n - 1.0),
            Statistic::PopulationDeviation => covariance(n).map(f64::sqrt),
            Statistic::SampleDeviation => covariance(n - 1.0).map(f64::sqrt),
            // as over append-only rows
            Statistic::Correlation if mean(0).is_nan() || mean(1).is_nan() => {
                (mean(0).is_nan() && mean(1).is_nan()).then_some(f64::NAN)
            }
            Statistic::Correlation => Some(spread(0, 1) / geometric_mean(nonzero_spread(0)?, nonzero_spread(1)?)),
            Statistic::Determination => Some(slope()? * spread(0, 1) / nonzero_spread(0)?),
            Statistic::Slope => slope(),
            Statistic::Intercept => Some(mean(0) - slope()? * mean(1)),
            Statistic::Mean(operand) => Some(mean(operand)),
            Statistic::Products(one, other) => Some(spread(one, other) / n),
        }
    }

    pub fn bytes(&self) -> usize {
        size_of_val(&*self.0)
    }
}

fn geometric_mean(one: f64, other: f64) -> f64 {
    if (one * other).is_normal() { (one * other).sqrt() } else { one.sqrt() * other.sqrt() }
}
